"""The instance's fast paths (runtime/fast_path.py): their grants and reports, and the `native_` modules that run the C."""
