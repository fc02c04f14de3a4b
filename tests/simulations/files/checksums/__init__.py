"""Downloads whose checksums may be those of other files. See the README one folder up."""
