# Functions with which .ci/run and scripts/test run tests on another Python or as a new user, and leave your .venv as it is.

# Copy the checkout into a folder. The copy is like a fresh clone, but has your uncommitted changes.
# Of an earlier copy, only the files that git ignores stay, such as .venv.
copy_checkout() {
  local folder=$1
  if [ -e "$folder/.git" ]; then
    (cd "$folder" && git ls-files -z --cached --others --exclude-standard | xargs -0 rm -f && rm -rf .git)
  fi
  mkdir -p "$folder"
  # In a container, the checkout often belongs to another user, and git would refuse to read it.
  git -c safe.directory="$(pwd -P)" ls-files -z --cached --others --exclude-standard |
    tar --create --ignore-failed-read --null --files-from - .git |
    tar --extract --no-same-owner --directory "$folder"
}

# Print the version of a Python program, such as 3.14.
version_of() { "$1" -c 'import sys; print(*sys.version_info[:2], sep=".")' 2>/dev/null; }

# Print the path of a Python version such as 3.14. If neither $PYTHON nor PATH has it, install it into the folder.
# The exit status is 1 if that is not possible.
obtain_python() {
  local version=$1 folder=$2
  if [ "$(version_of "${PYTHON:-}")" = "$version" ]; then
    echo "$PYTHON"
  elif "python$version" -c 'import ensurepip' 2>/dev/null; then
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

# Copy the checkout to build/pythonVERSION/checkout, with a .venv of that Python. It stays, so that only the first use
# installs anything. The exit status is 77 if this machine can't get that Python, and 1 if the installation fails.
copy_checkout_for_python() {
  local version=$1 folder=$PWD/build/python$1 python
  copy_checkout "$folder/checkout"
  if [ "$(version_of "$folder/checkout/.venv/bin/python")" != "$version" ]; then
    python=$(obtain_python "$version" "$folder/python") || return 77
    rm -rf "$folder/checkout/.venv"
    PYTHON=$python "$folder/checkout/scripts/setup"
  fi
}

# Run a command as a new user would: with a home in this temporary folder, and none of root's capabilities.
as_new_user() (
  work=$1
  shift
  # Your pip configuration may name the only package index that this machine can reach.
  export PIP_CONFIG_FILE=${PIP_CONFIG_FILE:-${XDG_CONFIG_HOME:-$HOME/.config}/pip/pip.conf}
  unset "${!XDG_@}" "${!PYTHON@}"
  export HOME=$work/home XDG_RUNTIME_DIR=$work/home/runtime TEST_NEW_USER=1
  # pytest deletes the folders of earlier runs, and fails on those in which root's nginx has left files of another user.
  export PYTEST_DEBUG_TEMPROOT=$work
  install -d -m 700 "$XDG_RUNTIME_DIR"
  if [ "$(id -u)" = 0 ]; then
    # Another user might not be allowed to read root's Python, so root only gives up its capabilities.
    exec setpriv --bounding-set=-all --inh-caps=-all "$@"
  fi
  exec "$@"
)

# Print the failed tests that $TEST_FAILED names, if there are any, and the command that repeats them.
report_failed_tests() {
  compgen -G "$TEST_FAILED/*.txt" >/dev/null || return 0
  printf '\nFailed tests: %s. Their logs are in %s.\n' "$(cat "$TEST_FAILED"/*.txt | sort -u | wc -l)" "$TEST_FAILED/logs"
  sort -u "$TEST_FAILED"/*.txt | sed -n '1,10s/^/  /p'
  echo "To repeat them, run: scripts/test --failed"
}
