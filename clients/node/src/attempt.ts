// One call of a handler. It succeeds only if its work is finished, and its records of once are committed or gone.
import { AsyncLocalStorage } from 'node:async_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import { types } from 'node:util'
import { has, type Driver, type Result } from './driver.js'
import type { Event } from './event.js'
import { PendingPromises } from './pending.js'
import { SeenRecord, type RecordKey } from './record.js'

export interface Attempt {
  /** It is '' if the test helper was given no target. */
  target: string
  event: Event
  records: SeenRecord[]
  /** The attempt still counts as running while its records are settled. */
  hasReturned?: boolean
  /** The handler's promises since its first record that outlog could roll back. */
  pending?: PendingPromises
}

interface Registry {
  current: AsyncLocalStorage<Attempt>
  running: Set<Attempt>
  /** The keys of records that failed attempts may have left, where the driver cannot tell. */
  suspects: Set<string>
}

const maxSuspects = 10_000

// A transaction that outlives its handler holds the write lock, for which other writers usually wait 5 s.
const maxOverrunMs = 4000
const overrunPollMs = 10

// The ES module and the CommonJS copy of this package share one registry.
const globals = globalThis as unknown as Record<symbol, Registry | undefined>
const { current, running, suspects } = (globals[Symbol.for('outlog.attempts')] ??= {
  current: new AsyncLocalStorage<Attempt>(),
  running: new Set<Attempt>(),
  suspects: new Set<string>(),
})

/** Returns the caller's attempt. The event itself is tried first, because a queue of callbacks can lose the context. */
export function attemptOf(event: Pick<Event, 'event_id'>): Attempt | undefined {
  const attempt = [...running].find((attempt) => attempt.event === event) ?? current.getStore()

  // A timer or server that a handler has started keeps its context, even if it continues with other events.
  return attempt && (running.has(attempt) || attempt.event.event_id === event.event_id) ? attempt : undefined
}

/** Adds a record that once has just inserted to an attempt. */
export function track(attempt: Attempt, db: Driver, key: RecordKey): Result<unknown> {
  suspects.delete(JSON.stringify(key))
  if (attempt.hasReturned) {
    console.warn(
      `outlog: once was called for event ${attempt.event.event_id} after its handler had returned, ` +
        'so a failure of this work is not retried; await the work, or return its promise',
    )
    return
  }

  const record = new SeenRecord(db, key)
  attempt.records.push(record)
  if (db.control) attempt.pending ??= new PendingPromises(() => current.getStore() === attempt)
  for (const other of othersSharing(attempt, record)) other.wasShared = record.wasShared = true
  return record.mark()
}

/** Logs an error if a duplicate is the record of an attempt that has failed. */
export function reportIfLeft(key: RecordKey): void {
  if (suspects.delete(JSON.stringify(key))) reportLeft(key)
}

function reportLeft([, eventId]: RecordKey): void {
  console.error(
    `outlog: the failed attempt for event ${eventId} has left its record of once, so a retry will skip the work; ` +
      'commit or roll back the record together with the work, on a connection that no other worker uses',
  )
}

function addSuspect(key: RecordKey): void {
  suspects.add(JSON.stringify(key))
  const [oldest] = suspects
  if (suspects.size > maxSuspects) suspects.delete(oldest!)
}

/** Returns the records that other running attempts have on the same connection. */
function othersSharing(attempt: Attempt, record: SeenRecord): SeenRecord[] {
  const connection = record.db.control?.connection
  const others = [...running].filter((other) => other !== attempt).flatMap((other) => other.records)
  return connection ? others.filter((other) => other.db.control?.connection === connection) : []
}

/** Runs the attempts of one handler, for a worker or for the test helper. */
export class Runner<Payload> {
  readonly #target: string
  readonly #handler: (event: Event<Payload>) => unknown
  readonly #mayBelongToTest?: (record: SeenRecord) => boolean
  #hasWarned = false

  /** Only the test helper passes mayBelongToTest, which reports whether the test may have begun a record's transaction. */
  constructor(
    target: string,
    handler: (event: Event<Payload>) => unknown,
    mayBelongToTest?: (record: SeenRecord) => boolean,
  ) {
    this.#target = target
    this.#handler = handler
    this.#mayBelongToTest = mayBelongToTest

    if (handler.length > 1) {
      console.warn(
        'outlog: the handler expects a second argument, such as done, but gets only the event, ' +
          'which is acknowledged when the handler returns; return a promise instead',
      )
    }
  }

  /** Calls the handler, and rejects unless the event may be acknowledged. */
  async run(event: Event<Payload>): Promise<void> {
    const attempt: Attempt = { target: this.#target, event, records: [] }
    const handler = this.#handler
    running.add(attempt)

    let hasFailed = true
    let isUndone
    try {
      await current.run(attempt, () => this.#finish(handler(event), new Set()))
      hasFailed = false
    } finally {
      attempt.hasReturned = true
      isUndone = await this.#settleAll(attempt, hasFailed).finally(() => {
        attempt.pending?.stop?.()
        running.delete(attempt)
      })
    }

    if (isUndone) {
      throw new Error(
        'the handler returned without a commit after once, so its work was rolled back; commit before it returns',
      )
    }
  }

  /** Finishes all work that a handler has returned, and then throws the first error. No work overlaps with a retry that way. */
  async #finish(result: unknown, seen: Set<unknown>): Promise<void> {
    const value = await result
    if (seen.has(value)) return // An array can contain itself.
    seen.add(value)

    if (!Array.isArray(value) && !types.isSet(value)) return this.#checkResult(value)

    // A query of Drizzle or Knex runs again with each await, and the handler may have run it already.
    const finishItem = async (item: unknown) => (has(item, 'toSQL') ? this.#checkResult(item) : this.#finish(item, seen))
    const outcomes = await Promise.allSettled(Array.from(value, finishItem))
    const failure = outcomes.find((outcome) => outcome.status === 'rejected')
    if (failure) throw failure.reason
  }

  /** Throws if a returned value is work that nothing will run, and warns if it may be. */
  #checkResult(value: unknown): void {
    if (types.isGeneratorObject(value)) {
      throw new TypeError(
        'the handler is a generator or has returned one, so that code has not run; use an async function',
      )
    }

    const isFunction = typeof value === 'function'
    const isKyselyTransaction = has(value, 'execute') && has(value, 'setIsolationLevel')
    if (isKyselyTransaction || (isFunction && has(value, 'immediate'))) {
      const call = isFunction ? 'db.transaction(…).immediate()' : 'db.transaction().execute(…)'
      throw new TypeError(`the handler has returned a transaction that has not run; call it, as in ${call}`)
    }

    const isQuery = has(value, 'toSQL') || (has(value, 'execute') && has(value, 'compile'))
    if ((isFunction || isQuery) && !this.#hasWarned) {
      this.#hasWarned = true
      console.warn(
        `outlog: the handler has returned a ${isFunction ? 'function' : 'query'}, which outlog does not run; ` +
          'finish all work before the handler returns',
      )
    }
  }

  /** Settles the newest record first, because releasing a savepoint also releases the later ones. */
  async #settleAll(attempt: Attempt, hasFailed: boolean): Promise<boolean> {
    let isUndone = false
    for (const record of attempt.records.reverse()) {
      await this.#awaitOverrun(attempt, record)
      if (await this.#settle(attempt, record, hasFailed)) isUndone = true
    }
    return isUndone
  }

  /** Lets code that is still running end its own transaction. After a rollback, it would commit half of its work. */
  async #awaitOverrun(attempt: Attempt, record: SeenRecord): Promise<void> {
    const mayBeInUse = async () =>
      attempt.pending?.size &&
      record.db.control?.state() === 'open' &&
      othersSharing(attempt, record).length === 0 &&
      !this.#mayBelongToTest?.(record) &&
      !(await record.isCommitted())

    const deadline = performance.now() + maxOverrunMs
    while (await mayBeInUse()) {
      if (performance.now() > deadline) {
        console.error(
          `outlog: the handler of event ${attempt.event.event_id} has ended with an open transaction and pending promises; ` +
            'if that code writes after the rollback, a retry repeats its writes; await it before the handler ends',
        )
        return
      }
      await sleep(overrunPollMs)
    }
  }

  /**
   * Rolls back a record that the attempt has left uncommitted, and returns true then. Reports any
   * other record that may hide undone work.
   */
  async #settle(attempt: Attempt, record: SeenRecord, hasFailed: boolean): Promise<boolean> {
    const { control } = record.db
    const state = control?.state()
    const isShared = othersSharing(attempt, record).length > 0
    const isUnfinished = state === 'open' && !isShared && (await record.releaseMark())
    if (isUnfinished && !this.#mayBelongToTest?.(record)) {
      await control?.rollBack()
      return true
    }

    if (hasFailed) {
      const canRead = state === 'open' || state === 'idle'
      const isLeft = (await record.isCommitted()) || (canRead ? await record.isVisible() : undefined)
      if (isLeft) reportLeft(record.key)
      if (isLeft === undefined) addSuspect(record.key)
      return false
    }

    // A test's outer transaction is never committed.
    const mayBeLost = state === 'open' ? !this.#mayBelongToTest : state === 'closed' || record.wasShared
    if (isUnfinished || (mayBeLost && (await record.isCommitted()) === false)) {
      console.warn(
        `outlog: event ${attempt.event.event_id} is acknowledged, but its record of once is not committed, ` +
          'so its work may be lost; commit before the handler returns, on a connection that no other worker uses',
      )
    }
    return false
  }
}
