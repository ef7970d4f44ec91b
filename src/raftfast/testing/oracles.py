"""An import path of `BrokenInvariant` that programs for releases up to 0.11 may use."""

from .checks.oracles import BrokenInvariant

__all__ = ["BrokenInvariant"]
