"""Written by pvcd. Imports the real module of this file's name, or replaces it with an empty one if that fails."""

import importlib.machinery
import importlib.util
import pathlib
import sys

# `restful` imports this name from OpenSSL.
crypto = None

_empty = sys.modules[__name__]
_folders = [folder for folder in sys.path if folder != str(pathlib.Path(__file__).parent)]
_spec = importlib.machinery.PathFinder.find_spec(__name__, _folders)
if _spec and _spec.loader:
    try:
        sys.modules[__name__] = importlib.util.module_from_spec(_spec)
        _spec.loader.exec_module(sys.modules[__name__])
    except ImportError:
        sys.modules[__name__] = _empty
