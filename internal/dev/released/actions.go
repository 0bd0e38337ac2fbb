package released

// ActionsConfig is the outlog.yaml of both folders of the installation "actions".
const ActionsConfig = `database: app.db
http: 127.0.0.1:0
deliver:
  crm:   { webhook: "env:CRM", types: OrderPlaced, attempts: 1 }
  erp:   { webhook: "env:ERP", types: Invoiced }
  audit: { webhook: "env:AUDIT", types: Audited }
  sync:  { webhook: "env:SYNC", types: Synced }
  jobs:  { pull: true, types: Job }
schedules:
  report: { cron: "0 3 1 1 *", webhook: "env:BULK" }
`

// MisleadingReason is an operator's reason for a pause that has the words with which outlog pauses a copy.
const MisleadingReason = "customers are being copied from legacy.db"
