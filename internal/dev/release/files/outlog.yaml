# What outlog delivers, and where from. `outlog check --file /etc/outlog.yaml` judges
# this file, `systemctl reload outlog` puts changed targets into force.
# All keys: /usr/share/doc/outlog/docs/reference/settings.md.

# The application's SQLite file. `outlog init FILE` prints the table that it needs.
database: /var/lib/myapp/app.db

# For a machine that runs unattended. Without the first two, the log grows for ever.
# retention: 30d                 # delete events that are delivered and this old
# forget: 90d                    # and then the records of their rows and aggregates
# notify: env:ALARM_URL          # a webhook or a command for alarms
# heartbeat: env:HEARTBEAT_URL   # a dead man's switch, requested each minute
# token: env:ADMIN_TOKEN         # for the console; without it, outlog generates one

deliver:
  # Name secrets as file:PATH, or as env:NAME from /etc/outlog.env (NAME=value), which
  # the service reads only when it starts.
  hook: { webhook: "http://localhost:3000/hook" }
