#!/usr/bin/env bash
# Installs Huey and plainjob, builds outlog and its Node client, and runs compare.py with the
# same arguments. It needs Linux, Go, npm and micromamba.

# shellcheck source=.ci/common.sh
source "$(dirname "$0")/../../../../.ci/common.sh"
set -e

python=$(conda python=3.12.15 huey=2.6.0)
peers=$(npm_packages plainjob@0.0.14)
client=$(node_client)
go build -o "$scratch/bin/outlog" .

PATH=$scratch/bin:$PATH PYTHONPATH=$PWD/clients/python PEERS=$peers CLIENT=$client \
  "$python/bin/python" -B internal/dev/bench/workers/compare.py "$@"
