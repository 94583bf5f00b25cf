"""The ReQL terms, one module per family. Importing this package fills the registry.

Modules that the terms do not depend on import `has_trait` from here, which guarantees that all terms are registered.
"""

import importlib
import pkgutil

from rewinddb.reql.syntax.registry import has_trait

__all__ = ["has_trait"]

for _module in pkgutil.iter_modules(__path__):
    importlib.import_module(f"{__name__}.{_module.name}")
