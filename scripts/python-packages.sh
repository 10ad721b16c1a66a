# SPDX-License-Identifier: Apache-2.0
#
# Sourced from the tree's root: what the tests need of Python, in target/test-venv.

readonly VENV=${CARGO_TARGET_DIR:-$PWD/target}/test-venv

# PYTHON_LIST may name a shorter list in tests/.
python_packages() {
  local list=${PYTHON_LIST:-requirements.txt}
  # a copy of the lists tells whether the environment is up to date
  if ! cat tests/requirements*.txt | cmp -s - "$VENV/lists"; then
    rm -rf "$VENV"
    python3 -m venv "$VENV" || return
    cat tests/requirements*.txt >"$VENV/lists"
  fi
  if [ ! -e "$VENV/$list.installed" ]; then
    "$VENV/bin/pip" install -q --disable-pip-version-check -r "tests/$list" && touch "$VENV/$list.installed"
  fi
}
