// Writes inside the caller's SQLite transaction.
import type { Event } from './event.js'

/** The part of a better-sqlite3 Database that this package uses. */
interface Database {
  inTransaction: boolean
  prepare(sql: string): { run(...values: string[]): { changes: number } }
}

/** A Drizzle database or transaction on better-sqlite3. */
interface Drizzle {
  insert: unknown
  transaction: unknown
}

export type Connection = Database | Drizzle

// outlog sets a row aside if it exceeds these limits, so emit refuses it while the caller can
// still roll back.
const maxNameBytes = 128
const maxIdBytes = 512
const maxPayloadBytes = 767 * 1024 // an event has 768 KiB, including the headers that outlog adds

/**
 * Inserts an event into the table outbox, in the connection's current transaction. Throws if
 * there is no transaction, or if outlog could not deliver the event.
 */
export function emit(connection: Connection, aggregateType: string, aggregateId: string | number | bigint, type: string, payload: unknown): void {
  if (!['string', 'number', 'bigint'].includes(typeof aggregateId)) {
    throw new TypeError(`aggregateId is of type ${typeof aggregateId}; pass a string or a number`)
  }
  if (typeof aggregateId === 'number' && !Number.isSafeInteger(aggregateId)) {
    throw new RangeError(`aggregateId ${aggregateId} is not an exact integer; pass a string or a bigint`)
  }
  const text = JSON.stringify(payload, refuseLoss) as string | undefined
  if (text === undefined) throw new TypeError('the payload cannot be written as JSON; pass {} if the event has no data')
  if (Buffer.byteLength(text) > maxPayloadBytes) {
    throw new RangeError(`the payload has ${Buffer.byteLength(text)} bytes, but the limit is ${maxPayloadBytes}; store the data in a table and send its key`)
  }
  transaction(connection)
    .prepare('INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES (?, ?, ?, ?)')
    .run(name('aggregateType', aggregateType, maxNameBytes), name('aggregateId', String(aggregateId), maxIdBytes), name('type', type, maxNameBytes), text)
}

/**
 * Records the event in the connection's current transaction, and returns false if it was recorded
 * before. Apply the event in the same transaction if the result is true. Handlers that share a
 * database and get the same events must each pass their own name. The first call creates the
 * table outlog_seen.
 */
export function once(connection: Connection, event: Pick<Event, 'event_id'>, handler = ''): boolean {
  if (typeof event.event_id !== 'string') throw new TypeError('the event has no event_id; pass one event, not the list that verify returns')
  const db = transaction(connection)
  const insert = () => db.prepare('INSERT OR IGNORE INTO outlog_seen (handler, event_id) VALUES (?, ?)').run(handler, event.event_id).changes === 1
  // The INSERT comes first, because SQLite does not wait for the write lock in a transaction
  // that has already read something.
  try {
    return insert()
  } catch (error) {
    if (!String(error).includes('no such table: outlog_seen')) throw error
  }
  db.prepare(`CREATE TABLE IF NOT EXISTS outlog_seen (handler TEXT NOT NULL, event_id TEXT NOT NULL,
    seen_at TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP, PRIMARY KEY (handler, event_id)) WITHOUT ROWID`).run()
  return insert()
}

/** Throws for a value that JSON.stringify would silently turn into {} or null. */
function refuseLoss(_key: string, value: unknown): unknown {
  if (value instanceof Promise) throw new TypeError('the payload contains a Promise; await it before the transaction')
  if (value instanceof Map || value instanceof Set) throw new TypeError('the payload contains a Map or a Set; convert it to an object or an array')
  if (typeof value === 'number' && !Number.isFinite(value)) throw new RangeError(`the payload contains ${value}, which JSON cannot represent`)
  return value
}

function name(field: string, value: string, limit: number): string {
  if (value === '' || Buffer.byteLength(value) > limit || /[\p{Cc}\p{Cs}]/u.test(value)) {
    throw new RangeError(`invalid ${field} ${JSON.stringify(value.slice(0, 40))}; it must have 1 to ${limit} bytes and no control characters`)
  }
  return value
}

/** Returns the database behind a connection, which must have an open transaction. */
function transaction(connection: Connection): Database {
  const db = ((connection as { session?: { client?: unknown } }).session?.client ?? connection) as Partial<Database>
  if (typeof db.prepare !== 'function' || typeof db.inTransaction !== 'boolean') {
    throw new TypeError('unsupported connection; pass a better-sqlite3 database, or a Drizzle transaction on one')
  }
  if (!db.inTransaction) throw new Error('there is no transaction, so the row would be committed without your data; use db.transaction()')
  return db as Database
}
