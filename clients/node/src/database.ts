// Writes inside the caller's SQLite transaction.
import { randomUUID } from 'node:crypto'
import { channel } from 'node:diagnostics_channel'
import { types } from 'node:util'
import { chain, driverOf, type AsyncConnection, type Connection, type Driver, type Result } from './driver.js'
import type { Event } from './event.js'

/** All options require the column headers in the table outbox. */
export interface EmitOptions {
  /** Headers of the event, such as traceparent. */
  headers?: Record<string, string>
  /** The event is not delivered for this many seconds. */
  delay?: number
  /** The event is not delivered before this time. Pass either this or delay. */
  notBefore?: Date
  /**
   * Cancels the aggregate's earlier delayed events that are not due yet. With delay, that moves or
   * debounces a reminder.
   */
  supersedes?: boolean
}

type EmitArguments = [
  aggregateType: string,
  aggregateId: string | number | bigint,
  type: string,
  payload: unknown,
  options?: EmitOptions,
]

// outlog sets a row aside if it exceeds these limits, so emit refuses it while the caller can
// still roll back.
const maxNameBytes = 128
const maxIdBytes = 512
const maxPayloadBytes = 767 * 1024 // an event has 768 KiB, including the headers that outlog adds
const maxHeaderBytes = 16 * 1024
const maxDelayDays = 366

/**
 * Tells the test helper which file emit has written to. Unlike a variable, it is shared by the
 * ES module and the CommonJS copy of this package.
 */
export const written = channel('outlog:written')

/**
 * Inserts an event into the table outbox, in the connection's current transaction. Throws if
 * there is no transaction, or if outlog could not deliver the event. With an asynchronous library,
 * await the result.
 */
export function emit(connection: AsyncConnection, ...event: EmitArguments): Promise<void>
export function emit(connection: Connection, ...event: EmitArguments): void
export function emit(connection: Connection | AsyncConnection, ...event: EmitArguments): Result<void> {
  const [aggregateType, aggregateId, type, payload, options] = event
  const row: Record<string, string> = {
    aggregate_type: checkName('aggregateType', aggregateType, maxNameBytes),
    aggregate_id: checkName('aggregateId', idText(aggregateId), maxIdBytes),
    type: checkName('type', type, maxNameBytes),
    payload: payloadText(payload),
    ...headersColumn(options ?? {}),
  }

  const size = Buffer.byteLength(row.payload + (row.headers ?? ''))
  if (size > maxPayloadBytes) {
    throw new RangeError(
      `the payload has ${size} bytes, but the limit is ${maxPayloadBytes}; store the data in a table and send its key`,
    )
  }

  const db = driverOf(connection)
  if (db.makesIds) row.event_id = randomUUID()

  const columns = Object.keys(row)
  const placeholders = columns.map(() => '?')
  const insert = `INSERT INTO outbox (${columns.join(', ')}) VALUES (${placeholders.join(', ')})`
  return chain(
    () => db.run(insert, Object.values(row)),
    () => notifyTestHelper(db),
    explainInsertError,
  )
}

function explainInsertError(cause: unknown): never {
  if (!String(cause).includes('no column named headers')) throw cause

  throw new TypeError(
    'headers, delay, notBefore and supersedes require a column; ' +
      'add `headers TEXT` to the table outbox, as `outlog init --headers` does. ' +
      "For the test helper's table, pass { headers: true } to startOutbox",
    { cause },
  )
}

/**
 * Records the event in the connection's current transaction, and returns false if it was recorded
 * before. Apply the event in the same transaction if the result is true. Handlers that share a
 * database and get the same events must each pass their own name. The first call creates the
 * table outlog_seen. With an asynchronous library, await the result.
 */
export function once(connection: AsyncConnection, event: Pick<Event, 'event_id'>, handler?: string): Promise<boolean>
export function once(connection: Connection, event: Pick<Event, 'event_id'>, handler?: string): boolean
export function once(
  connection: Connection | AsyncConnection,
  event: Pick<Event, 'event_id'>,
  handler = '',
): Result<boolean> {
  if (typeof event.event_id !== 'string')
    throw new TypeError('the event has no event_id; pass one event, not the list that verify returns')

  const db = driverOf(connection)
  const insert = () =>
    db.run('INSERT OR IGNORE INTO outlog_seen (handler, event_id) VALUES (?, ?)', [handler, event.event_id])
  const create = () =>
    db.run(
      `CREATE TABLE IF NOT EXISTS outlog_seen (handler TEXT NOT NULL, event_id TEXT NOT NULL,
    seen_at TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP, PRIMARY KEY (handler, event_id)) WITHOUT ROWID`,
      [],
    )
  const isNew = (changes: number) => changes === 1

  // The INSERT comes first, because SQLite does not wait for the write lock in a transaction
  // that has already read something.
  return chain(insert, isNew, (error) => {
    if (!String(error).includes('no such table: outlog_seen')) throw error
    return chain(create, () => chain(insert, isNew))
  })
}

function notifyTestHelper(db: Driver): Result<void> {
  if (!written.hasSubscribers) return

  return chain(
    () => db.select("SELECT file FROM pragma_database_list WHERE name = 'main'"),
    ([row]) => written.publish((row as { file: string }).file),
  )
}

function idText(id: string | number | bigint): string {
  if (!['string', 'number', 'bigint'].includes(typeof id))
    throw new TypeError(`aggregateId is of type ${typeof id}; pass a string or a number`)
  if (typeof id === 'number' && !Number.isSafeInteger(id))
    throw new RangeError(`aggregateId ${id} is not an exact integer; pass a string or a bigint`)
  return String(id)
}

function isJsonText(payload: unknown): boolean {
  if (typeof payload !== 'string' || !/^[[{]/.test(payload)) return false
  try {
    JSON.parse(payload)
    return true
  } catch {
    return false
  }
}

export function payloadText(payload: unknown): string {
  if (isJsonText(payload))
    console.warn('outlog: the payload is JSON text, so receivers get a string; pass the value without JSON.stringify')
  const text = JSON.stringify(payload, encode) as string | undefined
  if (text === undefined) throw new TypeError('the payload cannot be written as JSON; pass {} if the event has no data')
  return text
}

/** Writes a bigint as a string, and throws for a value that JSON.stringify would silently turn into {} or null. */
function encode(this: Record<string, unknown>, key: string, value: unknown): unknown {
  // instanceof would miss the values of another realm, such as Jest's.
  if (types.isPromise(value)) throw new TypeError('the payload contains a Promise; await it first')
  if (types.isMap(value) || types.isSet(value))
    throw new TypeError('the payload contains a Map or a Set; convert it to an object or an array')
  if (typeof value === 'number' && !Number.isFinite(value))
    throw new RangeError(`the payload contains ${value}, which JSON cannot represent`)
  if (value === null && types.isDate(this[key])) throw new RangeError('the payload contains an invalid Date')
  return typeof value === 'bigint' ? String(value) : value
}

function headersColumn({ headers = {}, delay, notBefore, supersedes }: EmitOptions): { headers?: string } {
  checkHeaders(headers)
  if (delay !== undefined && notBefore !== undefined)
    throw new RangeError('both delay and notBefore are set; pass only one')

  const all = { ...headers }
  if (supersedes) all.outlog_supersedes = new Date().toISOString()
  if (notBefore !== undefined) all.not_before = notBeforeText(notBefore)
  if (delay !== undefined) all.not_before = timeAfter(delay)

  // outlog measures the headers with these characters escaped.
  const text = JSON.stringify(all).replace(/[<>&\u2028\u2029]/g, unicodeEscape)
  const size = Buffer.byteLength(text)
  if (size > maxHeaderBytes) {
    throw new RangeError(
      `the headers have ${size} bytes, but the limit is ${maxHeaderBytes}; move the data into the payload`,
    )
  }
  return text === '{}' ? {} : { headers: text }
}

function checkHeaders(headers: Record<string, string>): void {
  if (Symbol.iterator in headers)
    throw new TypeError('headers must be a plain object; convert it with Object.fromEntries')

  for (const [key, value] of Object.entries(headers)) {
    if (typeof value !== 'string')
      throw new TypeError(`the header ${JSON.stringify(key)} is not text; pass a string as its value`)
    checkName('header name', key, maxNameBytes)
    if (key === 'not_before') throw new RangeError('the header not_before is reserved; pass delay or notBefore instead')
    if (key === 'outlog_supersedes')
      throw new RangeError('the header outlog_supersedes is reserved; pass supersedes: true instead')
  }
}

function unicodeEscape(character: string): string {
  return '\\u' + character.charCodeAt(0).toString(16).padStart(4, '0')
}

/** Returns the time that is delay seconds from now. */
function timeAfter(delay: number): string {
  const isValid = typeof delay === 'number' && delay <= maxDelayDays * 86400
  if (!isValid) throw new RangeError(`invalid delay ${delay}; pass seconds, for up to ${maxDelayDays} days`)
  return new Date(Date.now() + Math.max(delay, 0) * 1000).toISOString()
}

/** Accepts only a Date, because a string may lack its time zone, and a number may be in seconds. */
function notBeforeText(notBefore: Date): string {
  if (!types.isDate(notBefore)) throw new TypeError(`invalid notBefore ${String(notBefore)}; pass a Date`)

  const latest = Date.now() + maxDelayDays * 86400 * 1000
  const isInRange = notBefore.getTime() >= 0 && notBefore.getTime() <= latest
  if (!isInRange)
    throw new RangeError(`invalid notBefore ${String(notBefore)}; pass a time up to ${maxDelayDays} days from now`)
  return notBefore.toISOString()
}

function checkName(field: string, value: string, limit: number): string {
  if (value === '' || Buffer.byteLength(value) > limit || /[\p{Cc}\p{Cs}]/u.test(value)) {
    throw new RangeError(
      `invalid ${field} ${JSON.stringify(value.slice(0, 40))}; ` +
        `it must have 1 to ${limit} bytes and no control characters`,
    )
  }
  return value
}
