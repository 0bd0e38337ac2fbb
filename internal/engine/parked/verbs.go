package parked

// Verb says what an entry of the history records. Its values are stored, and scripts read them.
type Verb string

// The verbs of entries about deliveries.
const (
	VerbFailed    Verb = "failed"
	VerbRetried   Verb = "retried"
	VerbRedriven  Verb = "redriven" // retried as a dead letter
	VerbResent    Verb = "resent"
	VerbDiscarded Verb = "discarded"
	VerbCancelled Verb = "cancelled"
	VerbSentEarly Verb = "sent_early" // a delayed event
)

// The verbs of entries about a consumer, a schedule or a source.
const (
	VerbPaused   Verb = "paused"
	VerbResumed  Verb = "resumed"
	VerbReset    Verb = "reset"
	VerbRemoved  Verb = "removed"
	VerbRunNow   Verb = "run_now"
	VerbSnapshot Verb = "snapshot"
	VerbAccepted Verb = "accepted" // the deletions in a captured table, a tenant's file, or a subscription's gap
)

// The verbs of entries about the process.
const (
	VerbStarted     Verb = "started"
	VerbStopped     Verb = "stopped"
	VerbTrouble     Verb = "trouble"
	VerbRecovered   Verb = "recovered"
	VerbNotified    Verb = "notified"
	VerbRestored    Verb = "restored"
	VerbLogReplaced Verb = "log_replaced" // by a recovery
)
