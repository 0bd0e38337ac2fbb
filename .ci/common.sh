# shellcheck shell=bash
# What .ci/run and .ci/full share: the environment, installing tools, and running sections.
# A section is a function; each script lists its sections and calls main.
#
# Run a test with -count=1 if it builds or loads outlog through the go command. The test
# cache cannot see the code that such a test depends on, and would repeat an old result.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

export CI=true # long tests run to their full length
export CGO_ENABLED=0 PYTHONDONTWRITEBYTECODE=1
# All sections compile with the same flags as a release, so they share Go's build cache.
# -buildvcs=false lets a clone that another user owns build too. Nothing here runs in a
# debugger, so DWARF tables would only cost time.
export GOFLAGS="-buildvcs=false -gcflags=all=-dwarf=false -trimpath"

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
# Installed tools stay here between runs, outside the clone.
tools=${XDG_CACHE_HOME:-$HOME/.cache}/outlog-ci
mkdir -p "$tools"

# The go command runs the compiler and the linker through this script. It makes them collect
# garbage less often, which tests must not inherit. It also lets -gcflags turn off fuzzing's
# coverage counters, although go test puts its own -d=libfuzzer last.
cat >"$scratch/tool" <<'END'
#!/usr/bin/env bash
if [[ " $* " == *" -d=libfuzzer=0 "* ]]; then
  set -- "${@/%-d=libfuzzer/-d=libfuzzer=0}"
fi
GOGC=400 GOMEMLIMIT=3GiB exec "$@"
END
chmod +x "$scratch/tool"
GOFLAGS+=" -toolexec=$scratch/tool"

# sources PATTERN… prints the files of the repository that match.
sources() {
  git -c safe.directory='*' ls-files --cached --others --exclude-standard "$@"
}

# modules prints the directory of every Go module in the repository.
modules() {
  sources '*go.mod' | xargs -n 1 dirname
}

# not_tested REASON records something that this machine cannot test. Skipped tests print
# nothing, so the summary lists these.
not_tested() {
  echo "NOT TESTED: $1" | tee -a "$scratch/not-tested"
}

# debian COMMAND PACKAGE… installs the packages unless the command exists.
debian() {
  command -v "$1" >/dev/null || apt_install "${@:2}"
}

# apt_install PACKAGE… installs packages in the versions of the machine's Debian release.
apt_install() {
  apt_get install --no-install-recommends "$@"
}

# apt_unpack DIRECTORY PACKAGE unpacks a package into a new directory, and installs nothing.
apt_unpack() {
  mkdir "$1" && (cd "$1" && apt_get download "$2" && dpkg --extract ./*.deb .)
}

# apt_get ARGUMENT… runs apt-get with current lists of packages.
apt_get() {
  {
    flock 9 # apt fails while another section uses it
    if [[ ! -e $scratch/apt-updated ]]; then
      apt-get update -qq && touch "$scratch/apt-updated"
    fi
    DEBIAN_FRONTEND=noninteractive apt-get -qqy "$@" >/dev/null 9>&-
  } 9>"$scratch/apt-lock"
}

# conda PACKAGE=VERSION… installs packages from conda-forge once, and prints their directory.
conda() {
  local dir
  dir=$tools/conda-$(echo "$*" | cksum | cut -d ' ' -f 1)
  if [[ ! -e $dir/installed ]]; then
    rm -rf "$dir"
    micromamba create -qy -p "$dir" -c conda-forge "$@" >&2 && touch "$dir/installed" || return
  fi
  echo "$dir"
}

# python_tools prints the directory of a Python with its linters and the libraries under test.
python_tools() {
  conda python=3.12.15 ruff=0.16.9 mypy=1.20.0 pytest=9.1.1 shellcheck=0.11.0 django=6.0.3 sqlalchemy=2.1.4 alembic=1.18.4 aiosqlite=0.22.1 greenlet=3.5.6 \
    flask-sqlalchemy=3.1.1 wrapt=1.17.3 flit-core=3.12.0
}

# node_client builds a copy of clients/node, and prints its directory. Its node_modules also
# has the client itself.
node_client() {
  local dir
  dir=$tools/node-$(cksum <clients/node/package-lock.json | cut -d ' ' -f 1)
  mkdir -p "$dir"
  find "$dir" -mindepth 1 -maxdepth 1 ! -name node_modules -exec rm -r {} +
  (cd clients/node && sources . | tar -cf - -T -) | tar -C "$dir" -xf -
  if [[ ! -e $dir/node_modules/outlog ]]; then
    npm ci --prefix "$dir" --ignore-scripts --no-audit --no-fund >&2 &&
      ln -s .. "$dir/node_modules/outlog" || return
  fi
  npm run --prefix "$dir" --silent build >&2 && echo "$dir"
}

# npm_packages PACKAGE@VERSION… installs packages once, and prints their node_modules. No install script
# runs, so all get the release of better-sqlite3 that includes its binaries.
npm_packages() {
  local dir
  dir=$tools/npm-$(echo "$*" | cksum | cut -d ' ' -f 1)
  if [[ ! -e $dir/installed ]]; then
    mkdir -p "$dir"
    echo '{"overrides": {"better-sqlite3": "13.3.0"}}' >"$dir/package.json"
    npm install --prefix "$dir" --no-audit --no-fund --silent --save-exact --ignore-scripts better-sqlite3@13.3.0 "$@" >&2 &&
      touch "$dir/installed" || return
  fi
  echo "$dir/node_modules"
}

# race_test GO-TEST-ARGUMENT… runs tests with the race detector. SQLite's translated C code is not
# instrumented: it would be twenty times slower, and the detector does not watch its heap, which is
# outside Go's. Its driver and libc are instrumented.
race_test() {
  debian "$(go env CC)" gcc libc6-dev
  CGO_ENABLED=1 go test -race -vet=off \
    -gcflags 'all=-dwarf=false' -gcflags 'github.com/...=-l -dwarf=false' \
    -gcflags 'modernc.org/sqlite/lib=-race=false -l -dwarf=false' "$@"
}

# run_section NAME runs a section, and records its time and whether it has failed.
run_section() {
  local name=$1 start=$SECONDS status
  echo "== $name"
  set +e # in an if, or before ||, bash would ignore set -e inside the section
  (set -e; "section_$name")
  status=$?
  set -e

  if ((status != 0)); then
    echo "$name" >>"$scratch/failed"
    echo "== FAILED: $name"
  fi
  echo "-- $name: $((SECONDS - start)) s" | tee -a "$scratch/times"
}

# run_alongside NAME OTHER… runs a section while the others run in turn, and prints its output last.
run_alongside() {
  local name output=$scratch/$1.log
  (trap - INT; run_section "$1") >"$output" 2>&1 & # without the trap, it would ignore Ctrl-C
  for name in "${@:2}"; do
    run_section "$name"
  done
  wait "$!"
  cat "$output"
}

# main SECTIONS [NAME…] runs the named sections, or all of them. In SECTIONS, a+b+c runs a alongside
# b and c. A failed section does not stop the others, so one run shows everything that is wrong.
main() {
  local steps=$1 all=${1//+/ } name step names
  shift
  for name in "$@"; do
    if [[ " $all " != *" $name "* ]]; then
      echo "usage: $0 [SECTION...]"$'\n'"sections: $all" >&2
      exit 2
    fi
  done

  (($# > 0)) && steps=$*
  for step in $steps; do
    IFS=+ read -ra names <<<"$step"
    if ((${#names[@]} > 1)); then
      run_alongside "${names[@]}"
    else
      run_section "$step"
    fi
  done

  echo "== summary"
  cat "$scratch/times"
  [[ ! -e $scratch/not-tested ]] || cat "$scratch/not-tested"
  if [[ -e $scratch/failed ]]; then
    echo "== FAILED after $SECONDS s; to repeat: $0 $(paste -sd ' ' "$scratch/failed")"
    exit 1
  fi
  if [[ -s $scratch/not-tested ]]; then
    echo "== passed in $SECONDS s, but some parts were NOT TESTED; see above"
    return
  fi
  echo "== passed in $SECONDS s"
}
