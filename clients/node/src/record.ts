// A row that once has written, and what has become of its transaction.
import { randomBytes } from 'node:crypto'
import { chain, fileOf, type Driver, type Result } from './driver.js'

export type RecordKey = [handler: string, eventId: string]

const findRecord = 'SELECT 1 FROM outlog_seen WHERE handler = ? AND event_id = ?'

export function isTableMissing(error: unknown): boolean {
  return String(error).includes('no such table: outlog_seen')
}

/** A new row of outlog_seen. */
export class SeenRecord {
  /** The path of the database, or '' if that is in memory or unknown. */
  file = ''
  /** Whether another running attempt has used the same connection. */
  wasShared = false

  readonly #savepoint = 'outlog_' + randomBytes(8).toString('hex')

  constructor(
    readonly db: Driver,
    readonly key: RecordKey,
  ) {}

  /**
   * Sets an empty savepoint behind the record. SQLite removes it when the transaction or savepoint
   * around the record ends, which tells that transaction from a later one, and from an outer one.
   */
  mark(): Result<unknown> {
    const { control } = this.db
    if (!control) return

    return chain(
      () => fileOf(this.db),
      (file) => {
        this.file = file
        return control.execute(`SAVEPOINT ${this.#savepoint}`)
      },
    )
  }

  /** Removes the mark, and reports whether it was still there, which means that the record's transaction has not ended. */
  async releaseMark(): Promise<boolean> {
    try {
      await this.db.control?.execute(`RELEASE ${this.#savepoint}`)
      return true
    } catch (error) {
      if (!String(error).includes('no such savepoint')) throw error
      return false
    }
  }

  /** Looks for the record on its own connection. Returns undefined if that is not possible. */
  isVisible(): Result<boolean | undefined> {
    return hasRows(() => this.db.select(findRecord, this.key))
  }

  /** Looks for the record outside any transaction. Returns undefined if that is not possible. */
  isCommitted(): Result<boolean | undefined> {
    if (this.db.control?.state() === 'idle') return this.isVisible()

    const selectCommitted = this.db.control?.selectCommitted
    if (!selectCommitted || !this.file) return undefined
    return hasRows(() => selectCommitted(this.file, findRecord, this.key))
  }
}

function hasRows(select: () => Result<unknown[]>): Result<boolean | undefined> {
  return chain<unknown[], boolean | undefined>(
    select,
    (rows) => rows.length > 0,
    (error) => (isTableMissing(error) ? false : undefined),
  )
}
