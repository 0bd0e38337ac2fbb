#!/bin/sh
# The applications' folders keep their events.
set -e
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload
