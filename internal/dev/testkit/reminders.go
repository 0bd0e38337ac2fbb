package testkit

// MoveTimersIntoLog is the statement that makes each pending timer a reminder in the log, as an earlier version has
// stored it. Readers then handle it after later positions, like an event that is retried.
const MoveTimersIntoLog = `
	INSERT INTO outlog_enter (id, created_at, keeps_timer)
	SELECT id, created_at, 1 FROM outlog_timers WHERE NOT in_log AND cancelled_at IS NULL ORDER BY id`
