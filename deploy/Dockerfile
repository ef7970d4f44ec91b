# An image of examples/web_service.py. Run in the root of the repository: docker build -f deploy/Dockerfile -t app .
FROM python:3.15-slim AS build
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev
COPY . /src
RUN pip wheel --wheel-dir /wheels "/src[cli,metrics]" fastapi uvicorn

FROM python:3.15-slim
RUN --mount=type=bind,from=build,source=/wheels,target=/wheels pip install --no-cache-dir /wheels/*.whl
RUN useradd --uid 1000 app && install --directory --owner app /data
COPY examples/web_service.py /app/
WORKDIR /app
# With `runAsNonRoot` and no `runAsUser`, Kubernetes refuses an image whose user is a name.
USER 1000
ENV RAFTFAST_DIR=/data/node
VOLUME /data
# 7000 is the bus of a member, and 8000 the web server.
EXPOSE 7000 8000
# The list form lets the server get SIGTERM, so that the node stops gracefully. The timeout ends open streams.
CMD ["uvicorn", "web_service:app", "--host", "0.0.0.0", "--port", "8000", "--timeout-graceful-shutdown", "30"]
