// A transaction as a block, for node:sqlite, which has none of its own.
import { has, isInTransaction } from './driver.js'

const outermost = { begin: 'BEGIN IMMEDIATE', commit: 'COMMIT', rollBack: 'ROLLBACK' }
const nested = {
  begin: 'SAVEPOINT outlog_block',
  commit: 'RELEASE outlog_block',
  rollBack: 'ROLLBACK TO outlog_block; RELEASE outlog_block',
}

/** The databases on which an outermost block is running. */
const inBlock = new WeakSet<object>()

const advice = 'await before or after the transaction, and not inside it'

/**
 * Calls work in a transaction of node:sqlite or better-sqlite3 that holds the write lock, and returns its
 * result. It commits if work returns, and rolls back if work throws. Inside another transaction it uses a
 * savepoint.
 *
 * work must be synchronous, because other code would join the transaction during an await. An async function
 * is refused without being called. If work returns a promise, the transaction is rolled back.
 */
export function transaction<Database extends { exec(sql: string): unknown }, T>(db: Database, work: (db: Database) => T): T {
  if (!has(db, 'exec') || !has(db, 'prepare'))
    throw new TypeError("unsupported connection; pass a database of node:sqlite, or use your library's own transactions")
  requireSynchronous(work)

  if (isInTransaction(db)) return runBlock(db, nested, work)
  if (inBlock.has(db))
    throw new Error('SQLite has rolled the outer transaction back; let the earlier error leave the outer block')

  inBlock.add(db)
  try {
    return runBlock(db, outermost, work)
  } finally {
    inBlock.delete(db)
  }
}

function runBlock<Database extends { exec(sql: string): unknown }, T>(db: Database, statements: typeof nested, work: (db: Database) => T): T {
  db.exec(statements.begin)
  try {
    const result = work(db)
    refusePromise(result)
    db.exec(statements.commit)
    return result
  } catch (error) {
    if (isInTransaction(db)) db.exec(statements.rollBack) // After some errors, SQLite has rolled back already.
    throw error
  }
}

/** Refuses a function that would not have finished its work when it returns. */
function requireSynchronous(work: unknown): void {
  if (typeof work !== 'function') throw new TypeError('work is not a function; write transaction(db, () => …)')

  const kind = Object.prototype.toString.call(work)
  if (kind.includes('Async')) throw new TypeError(`transaction cannot run an async function; ${advice}`)
  if (kind.includes('Generator')) throw new TypeError('transaction cannot run a generator; pass an ordinary function')
}

function refusePromise(result: unknown): void {
  if (!has(result, 'then')) return

  // The caller never gets this promise, so its rejection would end the process.
  if (result instanceof Promise) result.catch(() => {})
  throw new TypeError(`the function has returned a promise, so its transaction was rolled back; ${advice}`)
}
