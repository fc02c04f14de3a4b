"""Coverage-guided fuzzing of untrusted input with atheris (libFuzzer). Run it with `scripts/fuzz`."""
