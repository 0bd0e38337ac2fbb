// A client for outlog, the transactional outbox. It has no dependencies.
export { emit, once, type Connection } from './database.js'
export type { Event } from './event.js'
export { VerificationError, verify, verifyBody } from './webhook.js'
export { OutlogError, work, type Handler, type WorkOptions } from './worker.js'
