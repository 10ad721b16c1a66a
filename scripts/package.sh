#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0

set -euo pipefail

usage() {
  cat <<'END'
usage: scripts/package.sh [--arch=arm64] [--binary=FILE] [--output=FOLDER]

Builds corqtt with the dist profile, and writes a .deb, a tarball, the debug symbols and SHA256SUMS.
Needs a git checkout, cargo-deb, binutils, dpkg-dev and Python 3.

  --arch=arm64      for arm64, on any machine. Elsewhere than on arm64, that needs
                      rustup target add aarch64-unknown-linux-gnu
                      apt install gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
  --binary=FILE     package this binary instead of building one
  --output=FOLDER   default: target/packages
END
}

fail() {
  echo "scripts/package.sh: $1" >&2
  exit "${2:-1}"
}

binary='' output='' machine=$(uname -m)
for argument; do
  case $argument in
    --arch=arm64) machine=aarch64 ;;
    --binary=?*) binary=$(realpath -m -- "${argument#*=}") ;;
    --output=?*) output=$(realpath -m -- "${argument#*=}") ;;
    -h | --help) usage && exit ;;
    *) fail "unknown argument $argument; --help lists the options" 2 ;;
  esac
done
cd "$(dirname "${BASH_SOURCE[0]}")/.."
target=$(realpath -m -- "${CARGO_TARGET_DIR:-target}")
output=${output:-$target/packages}

# For another machine: cargo's flag and folder, the prefix of the tools, and what runs the binary.
for_target=() triple='' tools='' run=()
if [ "$machine" != "$(uname -m)" ]; then
  triple=$machine-unknown-linux-gnu tools=$machine-linux-gnu-
  for_target=("--target=$triple") run=("qemu-$machine" -L "/usr/$machine-linux-gnu")
  export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=${tools}gcc
  for program in "${tools}gcc" "qemu-$machine"; do
    command -v "$program" >/dev/null || fail "$program is missing; --help names the packages"
  done
fi
command -v cargo-deb >/dev/null || fail "cargo-deb is missing; run: cargo install --locked cargo-deb"
for program in objcopy dpkg-shlibdeps python3; do
  command -v $program >/dev/null || fail "$program is missing; install the Debian packages binutils, dpkg-dev and python3"
done
commit=$(git rev-parse --short=12 HEAD) || fail "packages are named after a commit; run this in a git checkout"
[ -z "$(git status --porcelain --untracked-files=no)" ] || commit+=-dirty

if [ -z "$binary" ]; then
  CORQTT_BUILD_COMMIT=$commit cargo build --locked --profile dist --package corqtt --bin corqtt "${for_target[@]}"
  binary=$target/$triple/dist/corqtt
fi
read -r program release built_from < <("${run[@]}" "$binary" --version) || true
[ "${program:-}" = corqtt ] || fail "$binary is not a corqtt for $machine"
[ "$built_from" = "($commit)" ] || echo "scripts/package.sh: warning: the binary does not name the commit $commit" >&2

# Between releases, the time of the commit orders the versions for dpkg.
version=$release
if [[ $commit == *-dirty ]] || ! git tag --points-at HEAD | grep -qxF "v$release"; then
  version+=+$(TZ=UTC git log -1 --date=format-local:%Y%m%d%H%M%S --format=%cd).g${commit/-/.}
fi
name=corqtt-$version-linux-$machine
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export SOURCE_DATE_EPOCH

umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# cargo-deb reads the assets "target/release/..." of Cargo.toml from here.
files=$work/$triple/release
made=$work/made
mkdir -p "$files/configs" "$made" "$output"

"${tools}objcopy" --only-keep-debug --compress-debug-sections "$binary" "$made/$name.debug"
chmod 644 "$made/$name.debug"
"${tools}objcopy" --strip-all --add-gnu-debuglink="$made/$name.debug" "$binary" "$files/corqtt"

# The list of flags comes from --help, so it cannot fall behind.
"${run[@]}" "$binary" --help | sed -n -e 's/\\/\\e/g; s/-/\\-/g' -e '/^  \\-\\-/,$ { s/^  \(\\-.*\)/.TP\n.B \1/p; s/^        \(default: \|.*; default: \)/.br\n\1/p; s/^        /\\\&/p }' \
  >"$work/flags"
sed -e "s/@VERSION@/$release/; s/@DATE@/$(date -u -d "@$SOURCE_DATE_EPOCH" +%F)/" -e "/@FLAGS@/ { r $work/flags" -e 'd }' \
  configs/debian/corqtt.1.in | gzip -9 --no-name >"$files/corqtt.1.gz"
scripts/notices.py "$machine-unknown-linux-gnu" >"$files/THIRD-PARTY-NOTICES"
cp -r README.md CHANGELOG.md ARCHITECTURE.md CONTRIBUTING.md SECURITY.md LICENSE docs examples "$files/"
git ls-files -z configs ':!configs/debian' | xargs -0 cp --parents --target-directory="$files"

tar --create --directory="$work/$triple" --transform="s/^release/$name/" --sort=name --mtime="@$SOURCE_DATE_EPOCH" \
  --owner=0 --group=0 --numeric-owner --mode=u+w,go=rX release | gzip -9 --no-name >"$made/$name.tar.gz"
gzip -9 --no-name >"$files/changelog.Debian.gz" <<END
corqtt ($version-1) unstable; urgency=medium

  * Built from commit $commit. CHANGELOG.md lists the changes.

 -- $(sed -n 's/^maintainer = "\(.*\)"$/\1/p' Cargo.toml)  $(date -u -R -d "@$SOURCE_DATE_EPOCH")
END
CARGO_TARGET_DIR=$work cargo-deb --quiet --locked --package corqtt --no-build --no-strip --no-dbgsym "${for_target[@]}" \
  --deb-version "$version-1" --output "$made/" >/dev/null

(cd "$made" && sha256sum -- *) >"$work/SHA256SUMS"
for file in "$made"/* "$work/SHA256SUMS"; do
  mv -- "$file" "$output/"
  echo "$output/${file##*/}"
done
