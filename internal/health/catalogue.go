package health

import (
	"time"

	"outlog/internal/health/rules"
)

// The catalogue lists every kind of problem, with its name, its symptom, and how the rules treat
// it. kind.go explains the constructors and their options. The names in quotes must not change:
// they are stored, and a service sends them to the commands.

// These kinds describe the causes that package rules derives for targets, consumers and relays.
var (
	ReceiverFails    = kindForCause("receiver fails", SymptomNoProgress, rules.Stalled)
	WorkerMissing    = kindForCause("worker missing", SymptomNoWorker, rules.Stalled)
	HandlerStalls    = kindForCause("handler stalls", SymptomHandlerHangs, rules.Stalled)
	NothingIsSent    = kindForCause("nothing is sent", SymptomNoProgress, rules.Stalled, hung)
	RelayStalled     = kindForCause("relay stands", SymptomNotPublished, rules.Stalled, hung)
	RelayLinkSlow    = kindForCause("slow link to NATS", SymptomNotPublished, rules.Stalled)
	TargetAllFailing = kindForCause("target shut out", SymptomNoProgress, rules.AllFailing)
	RowsAllInvalid   = kindForCause("rows shut out", SymptomInvalidRows, rules.AllFailing)
	EventsFail       = kindForCause("events fail", SymptomFailingEvent, rules.Failing, noteAtFirst, warningSeverity)
	TargetLate       = kindForCause("target late", SymptomBehind, rules.Late)
	EventsDead       = kindForCause("events dead", SymptomDeadEvent, rules.NeedsOperator)
	RowsInvalid      = kindForCause("rows invalid", SymptomInvalidRows, rules.NeedsOperator)
)

// Faults of targets, consumers and the stream.
var (
	ReceiverGone    = fault("gone", SymptomReceiverGone, Critical, flowTopic, needsSuccess)
	ConsumerBlocked = fault("blocked by the database", SymptomDatabaseLocked, Critical,
		flowTopic, after(rules.CheckInterval))
	HandlerHangs = fault("hanging", SymptomHandlerHangs, Degraded,
		flowTopic, after(rules.LongFailureTime), noteAtFirst, warningSeverity)
	BrokerDown         = fault("down", SymptomNotPublished, Critical, flowTopic)
	RelayBlocked       = fault("blocked", SymptomNotPublished, Critical, flowTopic, after(rules.CheckInterval))
	StreamLossy        = fault("lossy", SymptomStreamLossy, Degraded)
	StreamUnreadable   = fault("unreadable stream", SymptomStreamUnreadable, Degraded, after(rules.CheckInterval))
	ExpiresSoon        = fault("expiring", SymptomExpiring, Degraded)
	TargetSilent       = fault("no events", SymptomNoEvents, Degraded)
	HandlerHoldsWriter = finding("holds the writer", SymptomHandlerHangs, Critical) // The database has the incident.
	TargetPaused       = note("paused", SymptomNoProgress)
	PausedByRelease    = fault("paused by a release", SymptomNoProgress, Degraded)
	CopyPaused         = fault("copy paused", SymptomNoProgress, Critical, flowTopic)
	CopyWithOriginal   = finding("copy with an original", SymptomNoProgress, Critical) // The alarms are the original's.
	CopyKeptPaused     = note("copy kept paused", SymptomNoProgress)
	PossibleRename     = fault("possible rename", SymptomPossibleRename, Degraded)
	EventPostponed     = note("postponed", SymptomPostponed)
	ConcurrencyLowered = note("concurrency lowered", SymptomSlowReceiver, routine)
	ConcurrencyTooLow  = note("concurrency too low", SymptomSlotsBusy, routine)
	SubscriberMissing  = note("no subscriber", SymptomNoSubscriber, routine)
	TargetUnconfigured = note("left over", SymptomPruningBlocked)
	BacklogStranded    = fault("backlog stranded", SymptomBacklogLeft, Degraded, warningSeverity)
	BacklogSetAside    = note("backlog set aside", SymptomTypeUnrouted)
	FailingNotRunning  = finding("failed while not running", SymptomFailingEvent, Degraded, warningSeverity)
	NotRecovered       = finding("not recovered", SymptomNotRecovered, Degraded, warningSeverity)
)

// Faults of delayed events.
var (
	TimersOverdue       = fault("timers overdue", SymptomTimersOverdue, Degraded, after(rules.StallTimeout))
	RemindersUnreadable = fault("reminders unreadable", SymptomRemindersUnreadable, Degraded, warningSeverity)
	HeldUpByReminder    = fault("held up by a reminder", SymptomHeldUpByReminder, Degraded, warningSeverity)
	TimersSetAside      = fault("timers set aside", SymptomTimersSetAside, Degraded, warningSeverity)
)

// Faults of sources and captured tables.
var (
	FileUnreadable = fault("unreadable", SymptomFileNotRead, Critical, flowTopic)
	FileAwaited    = fault("awaited", SymptomFileNotRead, Critical, flowTopic, warningSeverity)
	ImportHangs    = fault("import hangs", SymptomFileNotRead, Critical, flowTopic, hung)
	RowsNotStored  = fault("rows not stored", SymptomFileNotRead, Critical,
		flowTopic, after(rules.SettleTime), noteAtFirst)
	TenantsNotRead = fault("tenants not read", SymptomFileNotRead, Critical,
		flowTopic, after(rules.StallTimeout), noteAtFirst)
	TenantNotReady = fault("tenant not readable yet", SymptomFileNotRead, Degraded,
		flowTopic, after(rules.StallTimeout), noteAtFirst, warningSeverity)
	TenantMissing    = fault("tenant missing", SymptomTenantGone, Degraded, warningSeverity)
	TenantCopied     = fault("tenant copied", SymptomTenantCopied, Degraded, warningSeverity)
	TableNotCaptured = fault("not captured", SymptomNotCaptured, Critical, flowTopic)
	TableAbsent      = fault("absent", SymptomNotCaptured, Critical, flowTopic, after(rules.StallTimeout), noteAtFirst)
	TableMigrating   = fault("in a migration", SymptomNotCaptured, Critical, flowTopic, after(rules.StallTimeout))
	ChangesNotStored = fault("changes not stored", SymptomNotCaptured, Critical,
		flowTopic, after(rules.SettleTime), noteAtFirst)
	TableEmptied      = fault("emptied", SymptomTableEmptied, Critical)
	GroupLockedOut    = fault("group locked out", SymptomLockout, Degraded)
	LockoutPossible   = note("lockout possible", SymptomLockout)
	CaptureIncomplete = note("partly captured", SymptomPartlyCaptured)
	CopyKept          = note("copy kept", SymptomTableCopyKept)
	RowsUnlisted      = note("rows of an unlisted file", SymptomInvalidRows)
	RowsKept          = note("rows kept", SymptomRowsKept)
	RowWarning        = note("odd row", SymptomRowWarning)
	TableReread       = note("read again", SymptomTableReread)
	DirectoryFresh    = note("new or restored", SymptomNewDirectory)
	CaptureBegun      = note("first scan", SymptomNewDirectory, routine)
	FileExpected      = note("file expected", SymptomFileNotRead, routine)
	TableExpected     = note("table expected", SymptomNotCaptured, routine)
)

// Faults of the replica. ReplicaReasons reports a lag only after rules.ConfirmTime.
var (
	ReplicaBehind  = fault("replica behind", SymptomReplicaBehind, Degraded, after(rules.StallTimeout), noteAtFirst)
	NotReplicated  = fault("not replicated", SymptomReplicaBehind, Degraded, after(rules.StallTimeout), noteAtFirst)
	DeliveriesHeld = fault("held for the replica", SymptomReplicaBehind, Critical, after(rules.StallTimeout), noteAtFirst)

	ReplicaUnmaintained = fault("replica not maintained", SymptomReplicaBehind, Degraded,
		after(rules.LongFailureTime), noteAtFirst)
	ReplicatedTwice = fault("replicated twice", SymptomReplicaBehind, Degraded)

	BucketVersioned = note("bucket with versions", SymptomVersionsKept, routine)
	VersionsKept    = fault("versions kept", SymptomVersionsKept, Degraded, warningSeverity)
	CheckpointsWait = note("checkpoints wait", SymptomCheckpointsWait)
)

// Faults of the storage and the process.
var (
	WritesFail          = fault("writes fail", SymptomWritesFail, Critical)
	WriteHangs          = fault("a write hangs", SymptomWritesFail, Critical, hung)
	CallbackHoldsWriter = fault("held by a callback", SymptomSlowCallback, Critical)
	LogLocked           = fault("locked", SymptomDatabaseLocked, Critical)
	LogReplaced         = fault("replaced", SymptomDatabaseGone, Critical)
	LogReadOnly         = fault("read-only", SymptomReadOnly, Critical)
	LogDamaged          = fault("damaged", SymptomDamaged, Critical)
	LogSuspect          = finding("suspect", SymptomDamaged, Critical) // It needs no alarm: a check follows in seconds.
	LogRecovered        = fault("recovered", SymptomNewDirectory, Degraded)
	WALPinned           = fault("WAL pinned", SymptomWALGrows, Critical)
	DiskFull            = fault("full", SymptomDiskFull, Critical, diskSpaceTopic)
	BudgetExhausted     = fault("max_disk reached", SymptomDiskFilling, Critical, diskSpaceTopic)
	DiskSpaceLow        = fault("filling", SymptomDiskFilling, Degraded, diskSpaceTopic)
	BudgetLow           = fault("max_disk near", SymptomDiskFilling, Degraded, diskSpaceTopic, warningSeverity)
	PruningFails        = fault("pruning fails", SymptomPruningBlocked, Degraded, after(pruningFailureAfter), noteAtFirst)
	RunFailed           = finding("run failed", SymptomNotRunning, Critical)  // No later check could open an incident.
	NotStarted          = finding("not started", SymptomNotRunning, Critical) // There is no log to store an incident.
	SuccessorWaits      = note("successor waits", SymptomDirectoryLocked)
	CrashLoop           = fault("crashing", SymptomKilled, Degraded)
	ChecksSlow          = fault("slow", SymptomSlowChecks, Degraded, after(rules.SettleTime), noteAtFirst)
	ReloadRefused       = fault("reload refused", SymptomReloadRefused, Degraded)
	RequestsRefused     = fault("requests refused", SymptomTokenMissing, Degraded, warningSeverity)
	HeartbeatUnwatched  = fault("unwatched", SymptomHeartbeatFails, Degraded, warningSeverity)
	NotifyRetrying      = finding("notify fails", SymptomNotifyFails, Degraded) // No message could report it.
	NotifyGaveUp        = note("notify failed", SymptomNotifyFails)
	HeartbeatLost       = note("heartbeat failed", SymptomHeartbeatFails)
	PruningBlocked      = note("pruning held", SymptomPruningBlocked)
	LogAtRisk           = note("at risk", SymptomUnsafeLocation)
	OftenKilled         = note("often killed", SymptomKilled)
	DriverTimes         = note("driver times", SymptomDriverTimes)
	ZonedTimes          = note("zoned times", SymptomZonedTimes)
	SettingSuspicious   = note("suspect setting", SymptomSuspiciousSetting)
)

// Faults of a site's link, and of headquarters.
var (
	NoLongerASite   = fault("no longer a site", SymptomNotUploaded, Degraded)
	SiteLockedOut   = fault("locked out", SymptomNotUploaded, Degraded, flowTopic, needsSuccess)
	SiteUnconnected = fault("not connected", SymptomSiteNotConnected, Degraded)
	TwoHeadquarters = fault("two headquarters", SymptomTwoHeadquarters, Degraded)
	CollectingFails = fault("not collecting", SymptomNotUploaded, Critical, after(rules.StallTimeout))
	CollectLinkDown = fault("link down", SymptomNotUploaded, Degraded, after(rules.StallTimeout))
	SiteSilent      = fault("silent", SymptomSiteSilent, Degraded)
	SiteIncomplete  = fault("incomplete", SymptomNotUploaded, Degraded, warningSeverity)
	SiteStopped     = fault("site stopped", SymptomSiteStalled, Degraded)
	SiteBlocked     = note("site held up", SymptomNotUploaded)
	SiteOffline     = note("offline", SymptomNotUploaded, after(time.Minute))
	CredentialsOld  = note("old credentials", SymptomExpiring)
	LoginRejected   = note("login rejected", SymptomLoginRejected)
	SiteCopied      = note("site copied", SymptomDuplicateSite)
	IDReused        = note("id reused", SymptomIDReused)
	HubRestored     = note("hub restored", SymptomHubRestored)
)

// Faults of subscriptions. None is critical, because the service still handles its own events.
var (
	SubscriptionWaits  = fault("subscription waits", SymptomNotReceived, Degraded, after(rules.StallTimeout), noteAtFirst)
	SubscriptionHeld   = fault("subscription held", SymptomNotReceived, Degraded)
	RoutedTypeDropped  = fault("routed type dropped", SymptomTypeDropped, Degraded, warningSeverity)
	SubscriptionLeft   = note("former source", SymptomNotReceived)
	SubscriptionUnsure = note("empty source stream", SymptomNotReceived)
)

// Faults of schedules. Their failing and dead runs count as those of the consumer; see schedules.go.
var (
	ScheduleBlocked  = fault("schedule blocked", SymptomScheduleIdle, Degraded, after(rules.LongFailureTime), noteAtFirst)
	ScheduleUnrouted = fault("schedule unrouted", SymptomScheduleIdle, Degraded, after(rules.SettleTime), warningSeverity)
	RunPostponed     = fault("run postponed", SymptomScheduleIdle, Degraded)
	RunExpired       = fault("run expired", SymptomScheduleIdle, Degraded, warningSeverity)

	ScheduleUnroutedHere = note("schedule unrouted here", SymptomScheduleIdle)
)

// CommandMissing is the fault of a command that cannot start, although outlog runs.
var CommandMissing = fault("command missing", SymptomSuspiciousSetting, Degraded, warningSeverity)

// BackupFails is the fault of a backup that is due, and fails or hangs.
var BackupFails = fault("backup fails", SymptomBackupFails, Degraded,
	after(rules.LongFailureTime), noteAtFirst, warningSeverity)

// Only `outlog doctor` reports these kinds.
var (
	SettingsRefused   = finding("settings refused", SymptomInvalidSettings, Degraded)
	NotAnswering      = finding("not answering", SymptomNotResponding, Degraded)
	NotWritable       = finding("not writable", SymptomReadOnly, Degraded)
	FullSoon          = finding("full soon", SymptomDiskFilling, Degraded)
	FullLater         = note("full later", SymptomDiskFilling)
	RateLimitHit      = note("limit met", SymptomRateLimited)
	NotRunning        = note("not running", SymptomNotRunning)
	ServesNoHTTP      = note("serves no HTTP", SymptomDirectoryLocked)
	VariableIgnored   = note("variable ignored", SymptomVariableIgnored)
	WALLarge          = note("large WAL", SymptomWALGrows)
	StoreQuarantined  = note("store set aside", SymptomStoreQuarantined)
	StreamLeft        = note("stream left", SymptomStreamLeft)
	Unprotected       = note("no backups", SymptomUnprotected)
	BackupsOnSameDisk = note("backups on the same disk", SymptomUnprotected)
	BackupsKept       = note("backups kept", SymptomBackupsKept)
	UpgradeCopyKept   = note("upgrade copy kept", SymptomUpgradeCopyKept)
	EventsDamaged     = note("events changed", SymptomDamaged)
	TypeUnrouted      = note("type not taken", SymptomTypeUnrouted)
	ClockBehind       = note("clock behind", SymptomFutureEvents)
	DirectoryExposed  = note("open directory", SymptomDirectoryExposed)
	DirectoryInRAM    = note("directory in memory", SymptomDirectoryInRAM)
)
