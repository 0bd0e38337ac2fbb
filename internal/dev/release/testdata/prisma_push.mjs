// Stands in for `prisma db push`, for which Prisma 7 downloads a native engine. Prisma 6 makes the
// same tables with WebAssembly. OUTLOG_TEST_PRISMA6 names its node_modules.
import 'dotenv/config'
import { execFileSync } from 'node:child_process'
import { mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { resolve } from 'node:path'

const url = JSON.stringify('file:' + resolve(process.env.DATABASE_URL.replace('file:', '')))
mkdirSync('push')
symlinkSync(process.env.OUTLOG_TEST_PRISMA6, 'push/node_modules')
writeFileSync('push/schema.prisma', readFileSync('prisma/schema.prisma', 'utf8').replace('provider = "sqlite"', `$&\n  url = ${url}`))
writeFileSync('push/prisma.config.mjs', `import { PrismaBetterSQLite3 } from '@prisma/adapter-better-sqlite3'
export default { experimental: { adapter: true }, engine: 'js', schema: 'schema.prisma', adapter: async () => new PrismaBetterSQLite3({ url: ${url} }) }`)
const env = { ...process.env, PRISMA_QUERY_ENGINE_LIBRARY: '/bin/false' } // it is not used, and so not downloaded
execFileSync('node', ['node_modules/prisma/build/index.js', 'db', 'push', '--skip-generate'], { cwd: 'push', env, stdio: 'inherit' })
rmSync('push', { recursive: true })
