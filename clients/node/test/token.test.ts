// A worker finds the token that the project's outlog has generated.
import assert from 'node:assert/strict'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { generatedToken } from '../dist/token.js'

const address = '127.0.0.1:7117'
const token = 'A'.repeat(26)

function writeDataDirectory(directory: string): void {
  mkdirSync(directory, { recursive: true })
  writeFileSync(join(directory, 'outlog.db.owner'), JSON.stringify({ http: address }))
  writeFileSync(join(directory, 'outlog.db.token'), token + '\n')
}

test('the token is found where the header says, but only in the project', (t) => {
  const root = mkdtempSync(join(tmpdir(), 'outlog-'))
  const before = process.cwd()
  t.after(() => {
    process.chdir(before)
    rmSync(root, { recursive: true })
  })
  writeDataDirectory(join(root, 'project/var/große daten/state'))
  writeDataDirectory(join(root, 'other/var/state'))
  writeFileSync(join(root, 'project/outlog.yaml'), '')
  process.chdir(join(root, 'project'))
  const hint = 'var/gro%C3%9Fe%20daten/state/outlog.db.token'

  assert.equal(generatedToken(address, hint), token)
  assert.equal(generatedToken('127.0.0.1:7118', hint), undefined)
  assert.equal(generatedToken(address, '../other/var/state/outlog.db.token'), undefined)
})
