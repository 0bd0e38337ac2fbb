// Runs statements in the open transaction of each supported SQLite library.

/** A database of better-sqlite3. */
interface BetterSQLite {
  inTransaction: boolean
  prepare(sql: string): { run(...values: string[]): { changes: number } }
}

/** A DatabaseSync of node:sqlite. */
interface NodeSQLite {
  exec(sql: string): void
  prepare(sql: string): { run(...values: string[]): { changes: number | bigint } }
}

/** A Drizzle database or transaction. */
interface Drizzle {
  insert: unknown
  transaction: unknown
}

interface Prisma {
  $executeRawUnsafe(sql: string, ...values: string[]): PromiseLike<number>
  $queryRawUnsafe(sql: string): PromiseLike<unknown>
}

interface Kysely {
  isTransaction: boolean
  executeQuery(query: never): Promise<{ numAffectedRows?: bigint; rows: unknown[] }>
}

/** A transaction of @libsql/client. */
interface LibSQL {
  execute(statement: { sql: string; args: string[] }): Promise<{ rowsAffected: number; rows: unknown[] }>
}

/** A connection on which emit and once finish at once. */
export type Connection = BetterSQLite | NodeSQLite | Drizzle

/** A transaction on which emit and once return a promise. */
export type AsyncConnection = Prisma | Kysely | LibSQL | (Drizzle & { run(sql: never): PromiseLike<unknown> })

export type Result<T> = T | Promise<T>

/** An open transaction. */
export interface Driver {
  /** Runs a statement, and returns the number of changed rows. */
  run(sql: string, values: string[]): Result<number>
  select(sql: string): Result<unknown[]>
  /** The library fills event_id itself, so the column has no default in the database. */
  makesIds?: boolean
}

/** Returns the driver of a connection, which must have an open transaction. */
export function driverOf(connection: Connection | AsyncConnection): Driver {
  const session = (connection as { session?: { tx?: object; client?: object } } | undefined)?.session // of Drizzle
  const db = (session?.tx ?? session?.client ?? connection) as Record<string, unknown>

  if (has(db, '$executeRawUnsafe')) return prismaDriver(db as unknown as Prisma)
  if (has(db, 'executeQuery')) return kyselyDriver(db as unknown as Kysely)
  if (has(db, 'executeMultiple')) return libSQLDriver(db as unknown as LibSQL)

  const isSynchronous = has(db, 'prepare') && (typeof db.inTransaction === 'boolean' || has(db, 'open'))
  if (isSynchronous) return synchronousDriver(db as unknown as NodeSQLite)

  throw new TypeError(
    'unsupported connection; pass a database of better-sqlite3 or node:sqlite, ' +
      'or a transaction of Prisma, Kysely, Drizzle or libsql',
  )
}

function prismaDriver(tx: Prisma): Driver {
  requireTransaction(!has(tx, '$connect'), 'pass the tx of prisma.$transaction(async (tx) => …)')
  return {
    run: async (sql, values) => tx.$executeRawUnsafe(sql, ...values),
    select: async (sql) => (await tx.$queryRawUnsafe(sql)) as unknown[],
    makesIds: true,
  }
}

function kyselyDriver(tx: Kysely): Driver {
  requireTransaction(tx.isTransaction, 'pass the tx of db.transaction().execute(async (tx) => …)')

  const execute = (sql: string, parameters: string[]) => {
    const query = { kind: 'RawNode', sqlFragments: [sql], parameters: [] }
    return tx.executeQuery({ sql, parameters, query, queryId: { queryId: 'outlog' } } as never)
  }
  return {
    run: async (sql, values) => Number((await execute(sql, values)).numAffectedRows),
    select: async (sql) => (await execute(sql, [])).rows,
  }
}

function libSQLDriver(tx: LibSQL): Driver {
  requireTransaction(has(tx, 'commit'), 'pass the tx of db.transaction()')
  return {
    run: async (sql, args) => (await tx.execute({ sql, args })).rowsAffected,
    select: async (sql) => (await tx.execute({ sql, args: [] })).rows,
  }
}

/** Returns the driver for better-sqlite3, which has inTransaction, or for node:sqlite. */
function synchronousDriver(db: NodeSQLite & { inTransaction?: unknown; isTransaction?: unknown }): Driver {
  const isOpen = db.inTransaction ?? db.isTransaction ?? refusesBegin(db)
  const advice = has(db, 'transaction') ? 'use db.transaction()' : 'execute BEGIN IMMEDIATE first'
  requireTransaction(isOpen === true, advice)

  return {
    run: (sql, values) => Number(db.prepare(sql).run(...values).changes),
    select: (sql) => (db.prepare(sql) as unknown as { all(): unknown[] }).all(),
  }
}

/** Continues after a step at once if the driver is synchronous, and otherwise when the step's promise has settled. */
export function chain<T, U>(
  step: () => Result<T>,
  next: (value: T) => Result<U>,
  failed: (error: unknown) => Result<U> = rethrow,
): Result<U> {
  let result
  try {
    result = step()
  } catch (error) {
    return failed(error)
  }
  return result instanceof Promise ? result.then(next, failed) : next(result)
}

function rethrow(error: unknown): never {
  throw error
}

function has(value: unknown, method: string): boolean {
  return typeof (value as Record<string, unknown> | undefined)?.[method] === 'function'
}

/** Reports whether a transaction is open. Before Node 22.16, node:sqlite has no isTransaction. */
function refusesBegin(db: NodeSQLite): boolean {
  try {
    db.exec('BEGIN; ROLLBACK')
    return false
  } catch (error) {
    return String(error).includes('within a transaction') || rethrow(error)
  }
}

function requireTransaction(isOpen: boolean, advice: string): void {
  if (!isOpen) throw new Error(`there is no transaction, so the row would be committed without your data; ${advice}`)
}
