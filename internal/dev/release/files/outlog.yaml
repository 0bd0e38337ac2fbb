# What outlog delivers, and where from. `outlog check --file /etc/outlog.yaml` judges
# this file, `systemctl reload outlog` puts changed targets into force.
# All keys: /usr/share/doc/outlog/docs/run.md.

# The application's SQLite file. `outlog init FILE` prints the table that it needs.
database: /var/lib/myapp/app.db

deliver:
  # Name secrets as file:PATH, or as env:NAME from /etc/outlog.env (NAME=value), which
  # the service reads only when it starts.
  hook: { webhook: "http://localhost:3000/hook" }
