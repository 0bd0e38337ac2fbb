// Stops workers at SIGINT and SIGTERM, without taking over what these signals do to the process.

const signals = ['SIGINT', 'SIGTERM'] as const
const lingerMilliseconds = 5000 // for the code after `await work()`, unless a server is still listening
const pollMilliseconds = 500

const workers = new Set<AbortController>()
let fatal: NodeJS.Signals | undefined // a signal that would have ended the process without the workers

/** Runs a worker with a signal that the first SIGINT or SIGTERM aborts. */
export async function untilSignal(run: (stop: AbortSignal) => Promise<void>): Promise<void> {
  const worker = new AbortController()
  // The listener comes first and removes itself, so the program's own listeners see the process as without it.
  for (const name of signals) process.off(name, stopAll).prependListener(name, stopAll)
  workers.add(worker)
  try {
    await run(worker.signal)
  } finally {
    workers.delete(worker)
    if (workers.size === 0) {
      for (const name of signals) process.off(name, stopAll)
    }

    const othersAreStopping = [...workers].some((other) => other.signal.aborted)
    if (fatal && !othersAreStopping) raiseIfLingering(fatal)
  }
}

function stopAll(signal?: NodeJS.Signals): void {
  for (const name of signals) process.off(name, stopAll) // a second signal has its usual effect
  if (signal && process.listenerCount(signal) === 0) fatal = signal
  for (const worker of workers) worker.abort()
}

/** Raises the signal again if something else keeps the process alive. The timer itself does not. */
function raiseIfLingering(signal: NodeJS.Signals): void {
  const deadline = performance.now() + lingerMilliseconds
  const timer = setInterval(() => {
    if (performance.now() < deadline && !process.getActiveResourcesInfo().includes('TCPServerWrap')) return
    clearInterval(timer)
    fatal = undefined
    process.kill(process.pid, signal)
  }, pollMilliseconds).unref()
}
