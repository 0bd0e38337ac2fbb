package health

import (
	"slices"

	"outlog/internal/engine/parked"
)

// These are the values of Reason.Symptom. They are released, and stored with incidents.
const (
	SymptomInvalidSettings     = "The node does not start: settings are refused"
	SymptomSuspiciousSetting   = "A setting may be a mistake"
	SymptomVariableIgnored     = "A variable of OpenTelemetry is ignored"
	SymptomDirectoryLocked     = "The node does not start: directory locked"
	SymptomNotRunning          = "The node is not running"
	SymptomNotResponding       = "The node does not answer"
	SymptomSlowChecks          = "Health checks take too long"
	SymptomKilled              = "The node was killed"
	SymptomDatabaseLocked      = "The database is locked"
	SymptomDamaged             = "The database is damaged"
	SymptomDatabaseGone        = "The database file is gone"
	SymptomUnsafeLocation      = "The database is at risk where it is"
	SymptomDriverTimes         = "SQLite cannot read the stored times"
	SymptomZonedTimes          = "The stored times are not in UTC"
	SymptomWritesFail          = "The database takes no writes"
	SymptomSlowCallback        = "An Update callback holds up all writers"
	SymptomNotPublished        = "Events are in the log but not on the stream"
	SymptomStreamLossy         = "The stream loses messages"
	SymptomNotReceived         = "Events of another service do not arrive"
	SymptomTypeDropped         = "A subscription drops a type that has a route"
	SymptomNotUploaded         = "Events do not reach headquarters"
	SymptomDuplicateSite       = "Two nodes run as one site"
	SymptomTwoHeadquarters     = "Two headquarters serve the same sites"
	SymptomIDReused            = "Sites use one id for different events"
	SymptomStreamUnreadable    = "Consumers read without the stream"
	SymptomFileNotRead         = "The application's file is not read"
	SymptomTenantGone          = "A tenant's file is gone"
	SymptomTenantCopied        = "A tenant's file is a copy"
	SymptomInvalidRows         = "Rows of the application cannot become events"
	SymptomTableReread         = "The application's table was read again"
	SymptomLockout             = "The application may be unable to write its file"
	SymptomRowsKept            = "Delivered rows stay in the application's table"
	SymptomRowWarning          = "A row was imported with a warning"
	SymptomNewDirectory        = "The data directory is new or restored"
	SymptomNotCaptured         = "A table is not captured"
	SymptomTableEmptied        = "Most rows of a captured table are gone"
	SymptomPartlyCaptured      = "Part of a table is not captured"
	SymptomTableCopyKept       = "The copy of a removed table is kept"
	SymptomNoProgress          = "A consumer does not move"
	SymptomPossibleRename      = "A new consumer may be a renamed one"
	SymptomBehind              = "A target is behind"
	SymptomRateLimited         = "A receiver has a limit"
	SymptomSlotsBusy           = "A backlog grows while all slots are busy"
	SymptomSlowReceiver        = "A target sends fewer requests at once"
	SymptomNoSubscriber        = "A broker has no subscriber"
	SymptomNoEvents            = "No events come for a target"
	SymptomNotRecovered        = "A target has not recovered yet"
	SymptomReceiverGone        = "A receiver answered 410 Gone"
	SymptomBackupFails         = "A backup fails"
	SymptomUnprotected         = "The log would be lost with its disk"
	SymptomBackupsKept         = "Old backups are kept"
	SymptomScheduleIdle        = "A schedule does not run"
	SymptomExpiring            = "A certificate or credentials expire"
	SymptomReloadRefused       = "A reload was refused"
	SymptomTokenMissing        = "Requests without the token are refused"
	SymptomNotifyFails         = "A notification cannot be sent"
	SymptomHeartbeatFails      = "The heartbeat cannot be sent"
	SymptomNoWorker            = "No worker asks for events"
	SymptomHandlerHangs        = "A handler does not return"
	SymptomTypeUnrouted        = "No consumer takes an event type"
	SymptomBacklogLeft         = "A replaced target has unsent events"
	SymptomHeldUpByReminder    = "Events wait behind a reminder"
	SymptomRemindersUnreadable = "A route cannot read its delayed events"
	SymptomTimersOverdue       = "Delayed events are overdue"
	SymptomTimersSetAside      = "A new tenant has cancelled delayed events"
	SymptomPostponed           = "An event has been postponed for a day"
	SymptomDeadEvent           = "An event is dead"
	SymptomFailingEvent        = "An event is tried again and again"
	SymptomPruningBlocked      = "Pruning is held up"
	SymptomReplicaBehind       = "The replica is behind"
	SymptomVersionsKept        = "The bucket keeps deleted versions"
	SymptomCheckpointsWait     = "Checkpoints wait for the replica"
	SymptomWALGrows            = "The WAL grows"
	SymptomDiskFull            = "The disk is full"
	SymptomDiskFilling         = "The disk fills"
	SymptomUpgradeCopyKept     = "An upgrade has left a copy of the log"
	SymptomStoreQuarantined    = "The broker's store was set aside"
	SymptomStreamLeft          = "A stream that is turned off has left its files"
	SymptomFutureEvents        = "Events come from the future"
	SymptomDirectoryExposed    = "Other users can read the directory"
	SymptomReadOnly            = "The directory cannot be written"
	SymptomDirectoryInRAM      = "The directory is in memory"

	SymptomSiteNotConnected = "The site is not connected yet"
	SymptomSiteSilent       = "A site has been silent for too long"
	SymptomSiteStalled      = "A site cannot produce events"
	SymptomLoginRejected    = "The hub rejects logins"
	SymptomHubRestored      = "Headquarters was restored from a backup"
)

// symptomsInManual are the headings of docs/reference/troubleshooting.md. For the other symptoms, a reason's advice
// says all that a user needs.
var symptomsInManual = []string{
	SymptomNotRunning, SymptomInvalidSettings, SymptomDirectoryLocked, SymptomNotResponding, SymptomKilled,
	SymptomDiskFull, SymptomDatabaseLocked, SymptomWritesFail, SymptomDamaged, SymptomDatabaseGone, SymptomReadOnly,
	SymptomLockout, SymptomNoProgress, SymptomHandlerHangs, SymptomReplicaBehind, SymptomVersionsKept,
}

// IsInManual reports whether the troubleshooting page has a section for a symptom.
func IsInManual(symptom string) bool { return slices.Contains(symptomsInManual, symptom) }

// GoneReason is the stored reason of a pause that a receiver has caused by answering 410. It
// distinguishes that pause from an operator's.
const GoneReason = parked.GoneReason

// CopyReason marks the stored reason of the pause of a copied log.
const CopyReason = parked.CopyReason
