// Places orders: each order and its event in one transaction.
//
//   node shop.js 3
//
// docs/guide/04-node.md shows how to install the package outlog.
import { readFileSync } from 'node:fs'
import Database from 'better-sqlite3'
import { emit } from 'outlog'

const db = new Database('app.db', { timeout: 5000 }) // milliseconds to wait for another writer
db.pragma('journal_mode = wal')
db.exec(readFileSync(new URL('migration.sql', import.meta.url), 'utf8'))

const insertOrder = db.prepare('INSERT INTO orders (customer, qty) VALUES (?, ?)')

const place = db.transaction((customer, qty) => {
  const order = insertOrder.run(customer, qty).lastInsertRowid
  emit(db, 'order', order, 'OrderPlaced', { customer, qty })
  return order
})

for (let n = 1; n <= Number(process.argv[2] ?? 1); n++) {
  console.log('order', place.immediate('ada', n)) // takes the write lock first, so that it cannot fail halfway
}
