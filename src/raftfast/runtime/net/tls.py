"""Creates each TLS context of raftfast, and loads its certificates. A context trusts only the CA that it is given."""

import ssl
from pathlib import Path

from raftfast.errors import ConfigError


def new_context(
    *, is_server: bool, least: ssl.TLSVersion, requires_certificate: bool, checks_hostname: bool = False
) -> ssl.SSLContext:
    """Returns a context that trusts no CA yet, even if truststore is injected. `least` is the oldest version of TLS.

    Don't set `verify_mode`, `verify_flags`, `options` or a version on the result. While `ssl.SSLContext` is replaced,
    Python's setters for these call themselves without end.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = least
    context.check_hostname = checks_hostname
    context.verify_mode = ssl.CERT_REQUIRED if requires_certificate else ssl.CERT_NONE
    # truststore's class wraps Python's. It adds the system's CAs for each connection, and does not pass on the curve
    # or `num_tickets`. pip-system-certs injects a copy of truststore, so there may be two wrappers.
    while hasattr(context, "_ctx"):
        context = context._ctx
        context.sslobject_class = ssl.SSLObject  # on macOS, those of truststore ask the system about the peer
        context.sslsocket_class = ssl.SSLSocket
    return context


def restore_context_class() -> None:
    """Makes `ssl.SSLContext` the class of `new_context`'s results again, if truststore has replaced it.

    This affects the whole process, so only the command line may call it.
    """
    context = new_context(is_server=True, least=ssl.TLSVersion.TLSv1_2, requires_certificate=False)
    ssl.SSLContext = type(context)  # type: ignore[misc]


def load_certificates(context: ssl.SSLContext, cert: Path | None, key: Path | None, ca: Path | None) -> None:
    """Loads the own certificate and the trusted CA. Blocking. **Raises** ConfigError that names the file."""
    for file in filter(None, (cert, key, ca)):
        try:
            file.open("rb").close()  # errors of ssl do not name the file
        except OSError as error:
            raise ConfigError(f"{file}: {error.strerror or error}") from None
    try:
        if cert is not None:
            # without this, ssl asks for a password on the terminal
            context.load_cert_chain(cert, key, password=lambda: b"")
    except (ssl.SSLError, ValueError) as error:
        raise ConfigError(f"{cert} and {key} are not a certificate and its key: {_reason(error)}") from None
    try:
        if ca is not None:
            context.load_verify_locations(ca)
    except ssl.SSLError as error:
        raise ConfigError(f"{ca} is not a CA certificate: {_reason(error)}") from None


def _reason(error: Exception) -> str:
    return getattr(error, "reason", None) or str(error)
