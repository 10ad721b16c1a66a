#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# Lints the files that are not Rust: lint.sh python|shell|go|javascript|systemd
# `scripts/test.sh lint` installs the linters and runs all of them.
# Files in exempt.txt are older than the linters and are left out. Do not add to that list.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

readonly TARGET=${CARGO_TARGET_DIR:-$PWD/target}

# Sets FILES to the files that match these git pathspecs, committed or not, except the exempt ones.
find_files() {
  local listed file
  listed=$(git ls-files --cached --others --exclude-standard -- "$@")
  FILES=()
  while IFS= read -r file; do
    if [ -f "$file" ] && ! grep -qxF -- "$file" scripts/lint/exempt.txt; then
      FILES+=("$file")
    fi
  done <<<"$listed"
  echo "${#FILES[@]} files"
}

lint_python() {
  find_files '*.py'
  "$TARGET/test-venv/bin/ruff" check --no-cache -- "${FILES[@]}"
}

lint_shell() {
  find_files '*.sh' .ci/run
  shellcheck --external-sources -- "${FILES[@]}"
}

# go vet takes packages, so it checks each package that has a file which is not exempt.
lint_go() {
  local package
  find_files '*.go'
  [ "${#FILES[@]}" -gt 0 ] || return 0
  dirname -- "${FILES[@]}" | sort -u | while IFS= read -r package; do
    (cd "$package" && go vet .)
  done
}

lint_javascript() {
  local linters=$TARGET/test-linters
  find_files '*.js' '*.mjs'
  "$linters/node_modules/.bin/eslint" --config "$linters/eslint.config.js" --max-warnings 0 -- "${FILES[@]}"
  # Source that ships is also type-checked.
  find_files '*.js' '*.mjs' ':!tests' ':!scripts'
  [ "${#FILES[@]}" -gt 0 ] || return 0
  "$linters/node_modules/.bin/tsc" --noEmit --allowJs --checkJs --strict --target es2022 --lib es2022,dom,dom.iterable "${FILES[@]}"
}

# systemd only warns of a wrong key, so any remark about our unit is a failure. Remarks about other units are not.
lint_systemd() {
  local folder remarks status=0
  folder=$(mktemp -d)
  # The broker need not be installed.
  sed 's|^ExecStart=[^ ]*|ExecStart=/bin/true|' configs/corqtt.service >"$folder/corqtt.service"
  remarks=$(systemd-analyze verify "$folder/corqtt.service" 2>&1) || status=$?
  rm -r "$folder"
  echo "$remarks"
  [ "$status" -eq 0 ] && [[ $remarks != *corqtt.service* ]]
}

"lint_${1:?usage: lint.sh python|shell|go|javascript|systemd}"
