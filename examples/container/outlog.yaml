database: /data/app.db
deliver:
  crm:
    webhook: http://127.0.0.1:3000/hook
    secrets: env:WEBHOOK_SECRET # a generated secret would be lost with the volume
