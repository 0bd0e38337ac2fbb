// Receives webhooks, checks their signatures, and applies each event once.
//
//   WEBHOOK_SECRET=$(npx --no -- outlog secret crm) node receiver.js 3000
import { createServer } from 'node:http'
import Database from 'better-sqlite3'
import { once, VerificationError, verify } from 'outlog'

const db = new Database('crm.db')

const apply = db.transaction((event) => {
  if (!once(db, event, 'crm')) return
  // Write your own rows here, in the same transaction.
  console.log(event.event_id, event.type, event.aggregate_id, JSON.stringify(event.payload))
})

createServer(async (request, response) => {
  try {
    for (const event of await verify(request, process.env.WEBHOOK_SECRET)) apply.immediate(event)
    response.writeHead(204).end()
  } catch (error) {
    console.error(error)
    response.writeHead(error instanceof VerificationError ? 401 : 500).end()
  }
}).listen(Number(process.argv[2]), '127.0.0.1')
