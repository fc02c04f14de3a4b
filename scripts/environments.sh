# Functions with which .ci/run and scripts/test run tests on another Python, and leave your .venv as it is.

# Copy the checkout into a new folder. The copy is like a fresh clone, but has your uncommitted changes.
copy_checkout() {
  local folder=$1
  mkdir -p "$folder"
  # In a container, the checkout often belongs to another user, and git would refuse to read it.
  git -c safe.directory="$(pwd -P)" ls-files -z --cached --others --exclude-standard |
    tar --create --ignore-failed-read --null --files-from - .git |
    tar --extract --no-same-owner --directory "$folder"
}

# Print the path of a Python version such as 3.14. If PATH doesn't have it, install it into the folder.
# The exit status is 1 if that is not possible.
obtain_python() {
  local version=$1 folder=$2
  if "python$version" -c 'import ensurepip' 2>/dev/null; then
    command -v "python$version"
  elif command -v micromamba >/dev/null &&
    micromamba create --quiet --yes --prefix "$folder" --channel conda-forge "python=$version" >&2; then
    echo "$folder/bin/python"
  elif command -v uv >/dev/null && uv python install --quiet --no-bin --install-dir "$folder" "$version" >&2; then
    echo "$folder/cpython-$version".*/bin/python3
  else
    echo "Python $version is not on PATH, and neither micromamba nor uv could install it." >&2
    return 1
  fi
}
