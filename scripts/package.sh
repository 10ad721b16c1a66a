#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0

set -euo pipefail

usage() {
  cat <<'END'
usage: scripts/package.sh [--binary=FILE] [--output=FOLDER]

Builds corqtt with the dist profile, and writes a .deb, a tarball, the debug symbols and SHA256SUMS.
Needs a git checkout, cargo-deb, binutils, dpkg-dev and Python 3.

  --binary=FILE     package this binary instead of building one
  --output=FOLDER   default: target/packages
END
}

fail() {
  echo "scripts/package.sh: $1" >&2
  exit "${2:-1}"
}

binary='' output=''
for argument; do
  case $argument in
    --binary=?*) binary=$(realpath -m -- "${argument#*=}") ;;
    --output=?*) output=$(realpath -m -- "${argument#*=}") ;;
    -h | --help) usage && exit ;;
    *) fail "unknown argument $argument; --help lists the options" 2 ;;
  esac
done
cd "$(dirname "${BASH_SOURCE[0]}")/.."
target=$(realpath -m -- "${CARGO_TARGET_DIR:-target}")
output=${output:-$target/packages}

command -v cargo-deb >/dev/null || fail "cargo-deb is missing; run: cargo install --locked cargo-deb"
for program in objcopy dpkg-shlibdeps python3; do
  command -v $program >/dev/null || fail "$program is missing; install the Debian packages binutils, dpkg-dev and python3"
done
commit=$(git rev-parse --short=12 HEAD) || fail "packages are named after a commit; run this in a git checkout"
[ -z "$(git status --porcelain --untracked-files=no)" ] || commit+=-dirty

if [ -z "$binary" ]; then
  CORQTT_BUILD_COMMIT=$commit cargo build --locked --profile dist --package corqtt --bin corqtt
  binary=$target/dist/corqtt
fi
read -r program release built_from < <("$binary" --version) || true
[ "${program:-}" = corqtt ] || fail "$binary is not a corqtt that runs on this machine"
[ "$built_from" = "($commit)" ] || echo "scripts/package.sh: warning: the binary does not name the commit $commit" >&2

# Between releases, the time of the commit orders the versions for dpkg.
version=$release
if [[ $commit == *-dirty ]] || ! git tag --points-at HEAD | grep -qxF "v$release"; then
  version+=+$(TZ=UTC git log -1 --date=format-local:%Y%m%d%H%M%S --format=%cd).g${commit/-/.}
fi
name=corqtt-$version-linux-$(uname -m)
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export SOURCE_DATE_EPOCH

umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# cargo-deb reads the assets "target/release/..." of Cargo.toml from here.
files=$work/release
made=$work/made
mkdir -p "$files/configs" "$made" "$output"

objcopy --only-keep-debug --compress-debug-sections "$binary" "$made/$name.debug"
chmod 644 "$made/$name.debug"
objcopy --strip-all --add-gnu-debuglink="$made/$name.debug" "$binary" "$files/corqtt"

# The list of flags comes from --help, so it cannot fall behind.
"$binary" --help | sed -n -e 's/\\/\\e/g; s/-/\\-/g' -e '/^  \\-\\-/,$ { s/^  \(\\-.*\)/.TP\n.B \1/p; s/^        \(default: \|.*; default: \)/.br\n\1/p; s/^        /\\\&/p }' \
  >"$work/flags"
sed -e "s/@VERSION@/$release/; s/@DATE@/$(date -u -d "@$SOURCE_DATE_EPOCH" +%F)/" -e "/@FLAGS@/ { r $work/flags" -e 'd }' \
  configs/debian/corqtt.1.in | gzip -9 --no-name >"$files/corqtt.1.gz"
scripts/notices.py >"$files/THIRD-PARTY-NOTICES"
cp -r README.md CHANGELOG.md ARCHITECTURE.md LICENSE docs examples "$files/"
git ls-files -z configs ':!configs/debian' | xargs -0 cp --parents --target-directory="$files"

tar --create --directory="$work" --transform="s/^release/$name/" --sort=name --mtime="@$SOURCE_DATE_EPOCH" \
  --owner=0 --group=0 --numeric-owner --mode=u+w,go=rX release | gzip -9 --no-name >"$made/$name.tar.gz"
CARGO_TARGET_DIR=$work cargo-deb --quiet --locked --package corqtt --no-build --no-strip --no-dbgsym \
  --deb-version "$version-1" --output "$made/" >/dev/null

(cd "$made" && sha256sum -- *) >"$work/SHA256SUMS"
for file in "$made"/* "$work/SHA256SUMS"; do
  mv -- "$file" "$output/"
  echo "$output/${file##*/}"
done
