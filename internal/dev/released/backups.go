package released

// ConfigWithoutBackups is the outlog.yaml of the installations "backup" and "restored" before their backup.
const ConfigWithoutBackups = `
database: app.db
http: 127.0.0.1:0
deliver:
  crm: { webhook: "env:CRM" }
`

// BackupConfig is the outlog.yaml of the installations "backup" and "restored".
const BackupConfig = ConfigWithoutBackups + `
backups: { dir: backups }
`
