#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
#
# The set-up steps that tools.py names: install.sh STEP [ARGUMENT...] runs the function install_STEP.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

readonly TARGET=${CARGO_TARGET_DIR:-$PWD/target}

as_root() {
  if [ "$(id -u)" -eq 0 ]; then
    "$@"
  else
    # Jobs have no terminal on which sudo could ask.
    sudo --non-interactive "$@"
  fi
}

# Arguments: the packages. STOP_SERVICES names the services that they start.
install_debian() {
  if ! command -v apt-get >/dev/null || ! as_root true; then
    echo "Cannot run apt-get as root. Install these packages, then run the tests again: $*" >&2
    return 1
  fi
  # apt-get update fails at once if another apt runs, so test runs in other checkouts take turns.
  local apt=(flock --close /var/lib/apt env DEBIAN_FRONTEND=noninteractive apt-get -q -o DPkg::Lock::Timeout=600) service
  as_root "${apt[@]}" update
  as_root "${apt[@]}" install -y --no-install-recommends "$@"
  for service in ${STOP_SERVICES:-}; do
    if [ -d /run/systemd/system ]; then
      as_root systemctl disable --now --quiet "$service"
    else
      # Containers usually do not start it in the first place.
      as_root service "$service" stop || true
    fi
  done
}

install_python() {
  # shellcheck source=/dev/null
  . scripts/python-packages.sh
  python_packages
}

# Arguments: a folder with package.json, and the folder that gets its scripts and node_modules.
install_npm() {
  local source=$1 copy=$2
  local installed=$copy/node_modules/.package-lock.copy
  mkdir -p "$copy"
  rm -f "$copy"/*.js
  cp "$source"/*.js "$source"/package{,-lock}.json "$copy/"
  if ! cmp -s "$source/package-lock.json" "$installed"; then
    (cd "$copy" && npm ci --no-audit --no-fund)
    cp "$source/package-lock.json" "$installed"
  fi
}

# Arguments: folders with go.mod. Unlike cargo, pip and npm, Go does not repeat a download that timed out.
install_go_modules() {
  local module
  for module in "$@"; do
    go -C "$module" mod download || go -C "$module" mod download || go -C "$module" mod download
  done
}

# Argument: the folder that gets it. Debian has MariaDB only.
install_mysql() {
  if [ ! -x "$1/bin/mysqld" ]; then
    micromamba create --yes --quiet --prefix "$1" --channel conda-forge mysql-server=8.4
  fi
}

# Argument: the folder that gets it. Only Debian's unstable suite has 2.1, so the package is unpacked with its libraries, and
# `mosquitto` in that folder runs it with them.
install_mosquitto_2_1() {
  [ ! -x "$1/mosquitto" ] || return 0
  local state=$1/apt package mirror
  # shellcheck disable=SC2016
  mirror=${DEBIAN_MIRROR:-$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -vm1 security)}
  mkdir -p "$state/lists/partial" "$state/archives/partial" "$state/parts"
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" > "$state/sources.list"
  : > "$state/status"
  local options=(-qq -o "Dir::Etc::sourcelist=$state/sources.list" -o "Dir::Etc::sourceparts=$state/parts" -o "Dir::Cache=$state"
    -o "Dir::State::lists=$state/lists" -o "Dir::State::status=$state/status" -o Debug::NoLocking=1)
  apt-get "${options[@]}" update
  apt-get "${options[@]}" install --yes --download-only --no-install-recommends 'mosquitto=2.1.*'
  for package in "$state"/archives/*.deb; do
    dpkg-deb --extract "$package" "$1"
  done
  rm -r "$state"
  local libraries=("$1"/usr/lib/*-linux-gnu)
  /sbin/ldconfig -n "${libraries[0]}"
  local loader=("${libraries[0]}"/ld-linux*)
  printf '#!/bin/sh\nexec "%s" --library-path "%s" "%s" "$@"\n' "${loader[0]}" "${libraries[0]}" "$1/usr/sbin/mosquitto" > "$1/mosquitto"
  chmod +x "$1/mosquitto"
}

# Argument: the version of Kafka. Its jars and Maven's own downloads stay in the target folder.
install_kafka() {
  local jars=$TARGET/test-kafka/$1
  if [ ! -d "$jars" ]; then
    mvn --batch-mode --quiet --file tests/services/kafka/pom.xml -Dmaven.repo.local="$TARGET/test-kafka/maven" \
      -Dkafka.version="$1" -DoutputDirectory="$jars.new" \
      org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies
    mv "$jars.new" "$jars"
  fi
}

# Argument: the folder that gets it. Maven's own downloads stay beside that folder.
install_keycloak() {
  if [ ! -d "$1" ]; then
    mvn --batch-mode --quiet -Dmaven.repo.local="$1.maven" -DoutputDirectory="$1.new" \
      -Dartifact=org.keycloak:keycloak-quarkus-dist:26.4.7:tar.gz org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy
    tar -xf "$1.new"/*.tar.gz -C "$1.new"
    mv "$1.new"/keycloak-*/ "$1"
    rm -r "$1.new"
  fi
}

# Argument: the folder of the applications' suite, as for the next two steps.
install_java_clients() {
  local source=tests/clients/applications/clients
  if ! cmp -s "$source/pom.xml" "$1/java/pom.xml"; then
    rm -rf "$1/java"
    mvn --batch-mode --quiet --file "$source/pom.xml" -Dmaven.repo.local="$1/maven" -DoutputDirectory="$1/java" \
      org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies
    cp "$source/pom.xml" "$1/java/"
  fi
  javac --release 25 -cp "$1/java/*" -d "$1/java" "$source"/*.java
}

install_autopaho() {
  go build -C tests/clients/applications/clients/autopaho -buildvcs=false -o "$1/autopaho"
}

# pysparkplug needs paho-mqtt 1, so it cannot share the suites' environment.
install_sparkplug() {
  local list=tests/clients/applications/clients/requirements.txt
  if ! cmp -s "$list" "$1/venv/requirements.txt"; then
    python3 -m venv --clear "$1/venv"
    "$1/venv/bin/pip" install -q --disable-pip-version-check -r "$list"
    cp "$list" "$1/venv/"
  fi
}

# Argument: the folder that gets them.
install_helm_and_compose() {
  if [ ! -x "$1/bin/helm" ] || [ ! -x "$1/bin/docker-compose" ]; then
    micromamba create --yes --quiet --prefix "$1" --channel conda-forge kubernetes-helm=4 docker-compose=5
  fi
}

# Argument: the folder that gets it. CoreDNS cannot share an environment with the rest.
install_kubernetes() {
  if [ ! -x "$1/dns/bin/coredns" ]; then
    if ! command -v micromamba >/dev/null; then
      echo "Kubernetes comes from conda-forge. Install micromamba, then run the tests again." >&2
      return 1
    fi
    micromamba create --yes --quiet --prefix "$1/k8s" --channel conda-forge \
      kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 kubernetes-helm=4 etcd
    micromamba create --yes --quiet --prefix "$1/dns" --channel conda-forge coredns
  fi
}

install_cargo_deny() {
  if ! command -v cargo-deny >/dev/null; then
    micromamba create --yes --quiet --prefix "$TARGET/tools/deny" --channel conda-forge cargo-deny=0.19
    mkdir -p "$TARGET/tools/bin"
    ln -sf ../deny/bin/cargo-deny "$TARGET/tools/bin/"
  fi
}

install_cargo_deb() {
  if ! command -v cargo-deb >/dev/null; then
    CARGO_TARGET_DIR=$TARGET/tools/build cargo install --debug --locked --root "$TARGET/tools" cargo-deb@3.8.0
  fi
}

# Arguments: the commit of a release, and the path that its broker gets.
install_previous() {
  local commit=$1 binary=$2 flags
  local work=$binary.build
  [ ! -x "$binary" ] || return 0
  if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "Cannot build the release $commit: this clone lacks that commit. If the clone is shallow, run git fetch --unshallow" >&2
    return 1
  fi
  mkdir -p "$work"
  git archive "$commit" | tar -x -C "$work"
  read -ra flags <"$work/scripts/cargo-flags"
  # In a shared target folder, cargo could take the release's crates for this tree's.
  (cd "$work" && CARGO_TARGET_DIR=target cargo build "${flags[@]}" --bin corqtt)
  mv "$work/target/ci/corqtt" "$binary"
  rm -rf "$work"
}

# Without rustup's library for arm64, this takes conda-forge's Rust, which is one version behind.
# The code must therefore use nothing that only the newest version has.
install_arm64() {
  local triple=aarch64-unknown-linux-gnu rust=$TARGET/tools/rust-arm64
  if [ ! -d "$(rustc --print target-libdir --target $triple)" ]; then
    [ -x "$rust/bin/cargo" ] || micromamba create --yes --quiet --prefix "$rust" --channel conda-forge rust=1.94 rust-std-$triple
    PATH=$rust/bin:$PATH
  fi
  CARGO_TARGET_DIR=$TARGET/test-arm64 CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
    cargo build --locked --profile ci --ignore-rust-version --target $triple --package corqtt --bin corqtt
  # What the suites run. Some of them give it no environment.
  printf '#!/bin/sh\nexec /usr/bin/qemu-aarch64 -L /usr/aarch64-linux-gnu "%s" "$@"\n' \
    "$TARGET/test-arm64/$triple/ci/corqtt" >"$TARGET/test-arm64/corqtt"
  chmod +x "$TARGET/test-arm64/corqtt"
}

install_fuzzers() {
  cargo +nightly --version
  if ! command -v cargo-fuzz >/dev/null; then
    CARGO_TARGET_DIR=$TARGET/tools/build cargo install --locked --root "$TARGET/tools" cargo-fuzz
  fi
  cargo +nightly fuzz build --target-dir "$TARGET/fuzz"
}

"install_$1" "${@:2}"
