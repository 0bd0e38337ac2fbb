// One Node worker for compare.py: node worker.mjs QUEUE WORK JOBS CONCURRENCY.
// It prints the monotonic clock after its first job, a tenth of them and the last. With the work "clock", it does so in each job.
import { createRequire } from 'node:module'
import { setTimeout as sleep } from 'node:timers/promises'

const [queue, work] = process.argv.slice(2)
const [jobs, concurrency] = process.argv.slice(4).map(Number)
const milestones = [1, Math.floor(jobs / 10), jobs]

const Database = createRequire(process.env.PEERS + '/')('better-sqlite3')
const db = new Database('app.db', { timeout: 30000 })
db.pragma('synchronous = normal')
const insert = db.prepare('INSERT INTO effects VALUES (?)')
const write = db.transaction((number, isNew) => void (isNew() && insert.run(number)))

let finished = 0
async function job(number, isNew) {
  if (work === 'write') write.immediate(number, isNew)
  if (work.endsWith('ms')) await sleep(parseInt(work))
  if (milestones.includes(++finished) || work === 'clock') console.log(Number(process.hrtime.bigint()) / 1e9)
}

if (queue === 'plainjob') {
  // This record against repeats is like the one that once stores.
  db.exec('CREATE TABLE seen (handler, event_id, seen_at, PRIMARY KEY (handler, event_id)) WITHOUT ROWID')
  const record = db.prepare("INSERT OR IGNORE INTO seen VALUES ('jobs', ?, CURRENT_TIMESTAMP)")
  const recordedJob = (number) => job(number, () => record.run(String(number).padStart(26, '0')).changes === 1)

  const plainjob = await import(process.env.PEERS + '/plainjob/dist/plainjob.js')
  const logger = { error: console.error, warn() {}, info() {}, debug() {} }
  const jobQueue = plainjob.defineQueue({ connection: plainjob.better(db), logger })
  jobQueue.addMany('jobs', Array.from({ length: jobs }, (_, n) => ({ n })))
  for (let i = 0; i < concurrency; i++) {
    plainjob.defineWorker('jobs', (row) => recordedJob(JSON.parse(row.data).n), { queue: jobQueue, logger }).start()
  }
} else {
  const outlog = await import(process.env.CLIENT + '/dist/index.js')
  await outlog.work('jobs', (event) => job(event.payload.n, () => outlog.once(db, event, 'jobs')), { concurrency })
}
