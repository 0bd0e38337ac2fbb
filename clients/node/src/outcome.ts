// The errors with which a handler chooses its attempt's outcome.
type Outcome = { after?: string; dead?: boolean }

// Unlike instanceof, this symbol also works between the ES module and the CommonJS copy of the package.
const outcome = Symbol.for('outlog.outcome')

/** Throw this in a handler to get the event again after some seconds, up to a day. It uses up no attempt. */
export class RetryAfter extends Error {
  override name = 'RetryAfter'
  readonly [outcome]: Outcome

  constructor(
    readonly seconds: number,
    reason = '',
  ) {
    super(reason)
    if (!(seconds >= 0 && seconds <= 86400))
      throw new RangeError(`invalid delay ${seconds}; it must be from 0 to 86400 seconds`)
    this[outcome] = { after: `${Math.ceil(seconds * 1000)}ms` }
  }
}

/** Throw this in a handler if no retry can help. The delivery is dead at once. */
export class PermanentError extends Error {
  override name = 'PermanentError'
  readonly [outcome]: Outcome = { dead: true }
}

/** Returns what a thrown value adds to a nack. */
export function outcomeOf(error: unknown): Outcome {
  return (error as Partial<PermanentError> | undefined)?.[outcome] ?? {}
}
