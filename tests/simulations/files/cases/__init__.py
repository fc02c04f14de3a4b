"""One table of cases that says where the files end up, for a file and for a folder alike."""
