#!/bin/sh
# After an installation nothing runs yet. After an upgrade a service that ran goes on
# with the new version, which says what it changed in the log.
set -e
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload
since=$(date '+%F %T')
systemctl try-restart outlog.service || echo "outlog did not start again, see: journalctl -u outlog" >&2
journalctl --quiet --no-pager --output=cat --unit=outlog.service --since="$since" --grep='schema .*migrated' || true
