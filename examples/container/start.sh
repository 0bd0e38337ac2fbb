#!/bin/sh
# Litestream starts outlog, and outlog starts the application. They end in the opposite order.
set -eu

litestream restore -if-db-not-exists -if-replica-exists -o /data/app.db "$REPLICA_URL"

# Litestream always reads app.db, so outlog cannot delete the delivered rows by itself.
while sleep 600; do outlog trim || true; done &

# On a new volume, --from beginning delivers the rows of the restored table. Otherwise it has no effect.
exec litestream replicate -exec "outlog run --file /etc/outlog.yaml --from beginning -- sh /app/app.sh" /data/app.db "$REPLICA_URL"
