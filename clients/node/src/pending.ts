// Shows whether code that a handler has started is still waiting, as after a timeout or a failed Promise.all.
import * as v8 from 'node:v8'

/** The unsettled promises that some code has created since the construction. Each await creates one. */
export class PendingPromises {
  readonly #promises = new Set<Promise<unknown>>()
  readonly stop?: () => void

  /** isWatched reports whether the code that is running now counts. */
  constructor(isWatched: () => boolean) {
    try {
      this.stop = v8.promiseHooks.createHook({
        init: (promise) => void (isWatched() && this.#promises.add(promise)),
        settled: (promise) => void this.#promises.delete(promise),
      }) as () => void
    } catch {
      // Other runtimes lack these hooks, so no promise counts as pending there.
    }
  }

  get size(): number {
    return this.#promises.size
  }
}
