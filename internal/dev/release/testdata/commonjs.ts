// Is type-checked as CommonJS in the Express project of examples/tutorials/express.md.
import Database from 'better-sqlite3'
import { once } from 'outlog'
import { makeEvent } from 'outlog/testing'

export const first: boolean = once(new Database('app.db'), makeEvent('OrderPlaced', {}))
