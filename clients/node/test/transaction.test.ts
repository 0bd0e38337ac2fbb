import assert from 'node:assert/strict'
import { DatabaseSync } from 'node:sqlite'
import { test } from 'node:test'
import Database from 'better-sqlite3'
import { once, transaction } from 'outlog'

type DB = Database.Database

const NodeSQLite = DatabaseSync as unknown as typeof Database

const outage = new Error('the carrier is down')

function insert(db: DB, id: number): void {
  db.prepare('INSERT INTO done (id) VALUES (?)').run(id)
}

/** Requires that no transaction is open, and that the table has these rows. */
function assertCommitted(db: DB, ids: number[]): void {
  db.exec('BEGIN; ROLLBACK')
  assert.deepEqual(db.prepare<[], { id: number }>('SELECT id FROM done ORDER BY id').all().map((row) => row.id), ids)
}

const behaviours: Record<string, (db: DB) => void> = {
  'commits, and returns the result'(db) {
    const record = (): boolean => transaction(db, () => once(db, { event_id: 'a' }, 'shipping'))

    assert.deepEqual([record(), record()], [true, false])
    assertCommitted(db, [])
  },

  'rolls back after a throw'(db) {
    const fail = (): never => {
      insert(db, 1)
      throw outage
    }

    assert.throws(() => transaction(db, fail), outage)
    assertCommitted(db, [])
  },

  'rolls back if the commit fails'(db) {
    assert.throws(() => transaction(db, () => db.exec('INSERT INTO done VALUES (1, 99)')), /FOREIGN KEY/)
    assertCommitted(db, [])
  },

  'keeps the error if SQLite has rolled back'(db) {
    assert.throws(() => transaction(db, () => db.exec('INSERT OR ROLLBACK INTO done (id) VALUES (1), (1)')), /UNIQUE/)
    assertCommitted(db, [])
  },

  'undoes only an inner block'(db) {
    const fail = (): never => {
      transaction(db, () => insert(db, 2))
      throw outage
    }

    transaction(db, () => {
      insert(db, 1)
      assert.throws(() => transaction(db, fail), outage)
      transaction(db, () => insert(db, 3))
    })
    assertCommitted(db, [1, 3])
  },

  'commits no inner block after SQLite has rolled the outer one back'(db) {
    const work = (): void => {
      insert(db, 1)
      assert.throws(() => transaction(db, () => db.exec('INSERT OR ROLLBACK INTO done (id) VALUES (1)')), /UNIQUE/)
      transaction(db, () => insert(db, 2))
    }

    assert.throws(() => transaction(db, work), /rolled the outer transaction back/)
    transaction(db, () => insert(db, 3))
    assertCommitted(db, [3])
  },

  'refuses an async function or a generator without calling it'(db) {
    let calls = 0
    const asynchronous = async (): Promise<number> => await Promise.resolve(++calls)
    const generator = function* (): Generator<number> {
      yield ++calls
    }

    for (const work of [asynchronous, asynchronous.bind(null), generator])
      assert.throws(() => transaction<DB, unknown>(db, work), /cannot run/)
    assert.equal(calls, 0)
    assertCommitted(db, [])
  },

  'rolls back if a promise is returned'(db) {
    const work = (): Promise<void> => {
      insert(db, 1)
      return Promise.reject(outage)
    }

    assert.throws(() => transaction(db, work), /returned a promise/)
    assertCommitted(db, [])
  },
}

for (const [library, Driver] of Object.entries({ 'better-sqlite3': Database, 'node:sqlite': NodeSQLite })) {
  for (const [name, check] of Object.entries(behaviours)) {
    test(`${library}: transaction ${name}`, (t) => {
      const db = new Driver(':memory:')
      t.after(() => db.close())
      db.exec('CREATE TABLE done (id INTEGER PRIMARY KEY, parent REFERENCES done DEFERRABLE INITIALLY DEFERRED)')

      check(db)
    })
  }
}
