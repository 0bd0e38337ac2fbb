// Runs the outlog binary for the test helper.
import { execFile } from 'node:child_process'
import { packagedBinary } from './binary.cjs'

export const defaultTimeoutSeconds = 30

// The start of a process can take long on a busy machine, so it does not count against the timeout.
const startSeconds = 30

interface CommandOptions {
  /** In seconds. */
  timeout?: number
  /** Replaces the signing secrets of the target. */
  secret?: string
  stdin?: string
}

/** Runs a command of outlog, and returns its output. */
export function runOutlog(args: string[], options: CommandOptions = {}): Promise<string> {
  const { timeout = defaultTimeoutSeconds, secret = '', stdin = '' } = options

  // outlog's own variables could point the test at a real installation.
  const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith('OUTLOG_'))
  const execOptions = {
    env: { ...Object.fromEntries(inherited), OUTLOG_TEST_SECRET: secret },
    timeout: Math.ceil((timeout + startSeconds) * 1000),
    maxBuffer: Infinity,
  }

  return new Promise((resolve, reject) => {
    const child = execFile(packagedBinary() ?? 'outlog', args, execOptions, (error, stdout, stderr) => {
      if (error?.code === 'ENOENT') reject(new Error('the outlog command was not found; put the binary on PATH, or install its package'))
      else if (error) reject(new Error(stderr.trim() || error.message))
      else resolve(stdout)
    })
    child.stdin?.on('error', () => {}) // The callback reports a command that has ended early.
    child.stdin?.end(stdin)
  })
}
