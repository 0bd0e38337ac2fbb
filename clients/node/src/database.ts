// Writes inside the caller's SQLite transaction.
import { randomUUID } from 'node:crypto'
import { channel } from 'node:diagnostics_channel'
import { types } from 'node:util'
import { chain, driverOf, fileOf, type AsyncConnection, type Connection, type Driver, type Result } from './driver.js'
import { isUnsafeInteger } from './event.js'

/** All options require the column headers in the table outbox. */
export interface EmitOptions {
  /** Headers of the event, such as traceparent. */
  headers?: Record<string, string>
  /** The event is not delivered for this many seconds. */
  delay?: number
  /** The event is not delivered before this time. Pass either this or delay. */
  notBefore?: Date
  /** Another spelling of notBefore, as in the Python client. */
  not_before?: Date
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

function notifyTestHelper(db: Driver): Result<void> {
  if (!written.hasSubscribers) return

  return chain(
    () => fileOf(db),
    (file) => written.publish(file),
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

/** Writes a bigint as a string, and throws for a value that would silently arrive as {}, null or text. */
function encode(this: Record<string, unknown>, key: string, value: unknown): unknown {
  // instanceof would miss the values of another realm, such as Jest's.
  if (types.isPromise(value)) throw new TypeError('the payload contains a Promise; await it first')
  if (types.isMap(value) || types.isSet(value))
    throw new TypeError('the payload contains a Map or a Set; convert it to an object or an array')
  if (typeof value === 'number' && !Number.isFinite(value))
    throw new RangeError(`the payload contains ${value}, which JSON cannot represent`)
  if (typeof value === 'number' && Math.abs(value) > Number.MAX_SAFE_INTEGER && isUnsafeInteger(String(value)))
    throw new RangeError(
      `the payload's number at ${JSON.stringify(key)} is above 2^53, and would arrive as text; pass a bigint`,
    )
  if (value === null && types.isDate(this[key])) throw new RangeError('the payload contains an invalid Date')
  return typeof value === 'bigint' ? String(value) : value
}

function headersColumn(options: EmitOptions): { headers?: string } {
  const { headers = {}, delay, notBefore: camelCase, not_before: snakeCase, supersedes, ...unknown } = options
  warnOfUnknownOptions(Object.keys(unknown))
  checkHeaders(headers)

  const notBefore = camelCase === undefined ? (snakeCase ?? undefined) : camelCase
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

const reportedOptions = new Set<string>()

function warnOfUnknownOptions(names: string[]): void {
  for (const name of names) {
    if (reportedOptions.has(name)) continue

    reportedOptions.add(name)
    console.warn(
      `outlog: emit ignores the unknown option ${JSON.stringify(name)}; ` +
        'valid options: headers, delay, notBefore, supersedes',
    )
  }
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
