"""The replicated log. The only package that imports PySyncObj; see `README.md`."""
