// Shows whether the code that called once may still be waiting, as after a timeout or a failed Promise.all.
import * as v8 from 'node:v8'

/**
 * Adds the promise of each await or then to a set until it settles, and returns a function that stops this. Of a resumed
 * function, only the last promise counts, which is its next await. The others may never settle, as in an unread fetch.
 */
export function watchAwaits(pending: Set<unknown>, isWatched: () => boolean): (() => void) | undefined {
  let resumed: { by: unknown; last?: unknown } | undefined
  let latest: { promise: unknown; branches: unknown[] } | undefined
  try {
    return v8.promiseHooks.createHook({
      init(promise, parent: unknown) {
        if (!isWatched()) return
        if (!parent) return void (latest = { promise, branches: [] })

        // Promise.race makes its own promise and then one for each branch. An await of the race stands for all of them.
        if (parent === latest?.promise) {
          for (const branch of latest.branches) pending.delete(branch)
          latest = undefined
        }
        latest?.branches.push(promise)

        pending.delete(resumed?.last)
        pending.add(promise)
        if (resumed) resumed.last = promise
      },
      before: (promise) => void (resumed = { by: promise }),
      after: () => void (resumed = latest = undefined),
      settled(promise) {
        pending.delete(promise)
        if (promise !== resumed?.by) pending.delete(resumed?.last) // The function has continued or ended, so that was no await.
      },
    }) as () => void
  } catch {
    return undefined // Other runtimes lack these hooks, so no promise counts as pending there.
  }
}
