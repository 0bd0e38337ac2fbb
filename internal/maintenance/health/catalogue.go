package health

import (
	"time"

	"outlog/internal/maintenance/health/rules"
)

// The catalogue lists every kind of problem, with its name, its symptom, and how the rules treat
// it. kind.go explains the constructors and their options. The names in quotes must not change:
// they are stored, and a service sends them to the commands.

// These kinds describe the causes that package rules derives for targets, consumers and relays.
var (
	ReceiverFails = kindForCause("receiver fails", Still, rules.Stalled)
	WorkerMissing = kindForCause("worker missing", SymptomNoWorker, rules.Stalled)
	HandlerStalls = kindForCause("handler stalls", SymptomHandlerHangs, rules.Stalled)
	NothingIsSent = kindForCause("nothing is sent", Still, rules.Stalled, hung)
	RelayStalled  = kindForCause("relay stands", SymptomNotPublished, rules.Stalled, hung)
	TargetShutOut = kindForCause("target shut out", Still, rules.ShutOut)
	RowsShutOut   = kindForCause("rows shut out", Rows, rules.ShutOut)
	EventsFail    = kindForCause("events fail", Retried, rules.Failing, noteAtFirst, warningSeverity)
	TargetLate    = kindForCause("target late", Behind, rules.Late)
	EventsDead    = kindForCause("events dead", Dead, rules.Aside)
	RowsInvalid   = kindForCause("rows invalid", Rows, rules.Aside)
)

// Faults of targets, consumers and the stream.
var (
	ReceiverGone    = fault("gone", Gone, Critical, flowTopic, needsSuccess)
	ConsumerBlocked = fault("blocked by the database", Busy, Critical,
		flowTopic, after(rules.Check))
	HandlerHangs = fault("hanging", SymptomHandlerHangs, Degraded,
		flowTopic, after(rules.Long), noteAtFirst, warningSeverity)
	BrokerDown         = fault("down", SymptomNotPublished, Critical, flowTopic)
	RelayBlocked       = fault("blocked", SymptomNotPublished, Critical, flowTopic, after(rules.Check))
	StreamLossy        = fault("lossy", SymptomStreamLossy, Degraded)
	StreamUnreadable   = fault("unreadable stream", SymptomStreamUnreadable, Degraded, after(rules.Check))
	Expires            = fault("expiring", SymptomExpiring, Degraded)
	TargetSilent       = fault("no events", SymptomNoEvents, Degraded)
	HandlerHoldsWriter = finding("holds the writer", SymptomHandlerHangs, Critical) // The database has the incident.
	TargetPaused       = note("paused", Still)
	TargetLeftOver     = note("left over", Pruning)
	FailingNotRunning  = finding("failed while not running", Retried, Degraded, warningSeverity)
	NotRecovered       = finding("not recovered", SymptomNotRecovered, Degraded, warningSeverity)
)

// Faults of sources and captured tables.
var (
	FileUnread   = fault("unreadable", Unread, Critical, flowTopic)
	FileAwaited  = fault("awaited", Unread, Critical, flowTopic, warningSeverity)
	ImportHangs  = fault("import hangs", Unread, Critical, flowTopic, hung)
	RowsUnstored = fault("rows not stored", Unread, Critical,
		flowTopic, after(rules.Settle), noteAtFirst)
	TenantsUnread = fault("tenants not read", Unread, Critical,
		flowTopic, after(rules.Patience), noteAtFirst)
	TenantUnsettled = fault("tenant not readable yet", Unread, Degraded,
		flowTopic, after(rules.Patience), noteAtFirst, warningSeverity)
	TenantMissing   = fault("tenant missing", Vanished, Degraded, warningSeverity)
	TenantCopied    = fault("tenant copied", Duplicate, Degraded, warningSeverity)
	TableUncaptured = fault("not captured", Uncaptured, Critical, flowTopic)
	TableAbsent     = fault("absent", Uncaptured, Critical, flowTopic, after(rules.Patience), noteAtFirst)
	TableUnsettled  = fault("in a migration", Uncaptured, Critical, flowTopic, after(rules.Patience))
	ChangesUnstored = fault("changes not stored", Uncaptured, Critical,
		flowTopic, after(rules.Settle), noteAtFirst)
	TableEmptied   = fault("emptied", Emptied, Critical)
	ColumnsDropped = fault("columns dropped", Partly, Degraded)
	TablePartly    = note("partly captured", Partly)
	CopyKept       = note("copy kept", Copy)
	RowsUnlisted   = note("rows of an unlisted file", Rows)
	RowsKept       = note("rows kept", Kept)
	RowOdd         = note("odd row", SymptomRowWarning)
	TableReread    = note("read again", SymptomTableReread)
	DirectoryFresh = note("new or restored", Fresh)
	CaptureBegun   = note("first scan", Fresh, routine)
	FileExpected   = note("file expected", Unread, routine)
	TableExpected  = note("table expected", Uncaptured, routine)
)

// Faults of the storage and the process.
var (
	WritesFail          = fault("writes fail", SymptomWritesFail, Critical)
	WriteHangs          = fault("a write hangs", SymptomWritesFail, Critical, hung)
	CallbackHoldsWriter = fault("held by a callback", Holding, Critical)
	LogLocked           = fault("locked", Busy, Critical)
	LogReplaced         = fault("replaced", SymptomDatabaseGone, Critical)
	LogReadOnly         = fault("read-only", ReadOnly, Critical)
	LogDamaged          = fault("damaged", Damaged, Critical)
	LogSuspect          = finding("suspect", Damaged, Critical) // It needs no alarm: a check follows in seconds.
	LogRecovered        = fault("recovered", Fresh, Degraded)
	WALPinned           = fault("WAL pinned", WAL, Critical)
	DiskFull            = fault("full", Full, Critical, diskSpaceTopic)
	BudgetExhausted     = fault("max_disk reached", Filling, Critical, diskSpaceTopic)
	DiskSpaceLow        = fault("filling", Filling, Degraded, diskSpaceTopic)
	BudgetLow           = fault("max_disk near", Filling, Degraded, diskSpaceTopic, warningSeverity)
	PruningFails        = fault("pruning fails", Pruning, Degraded, after(pruningFailureAfter), noteAtFirst)
	RunFailed           = finding("run failed", Stopped, Critical)  // No later check could open an incident.
	NotStarted          = finding("not started", Stopped, Critical) // There is no log to store an incident.
	SuccessorWaits      = note("successor waits", Locked)
	CrashLoop           = fault("crashing", SymptomKilled, Degraded)
	ChecksSlow          = fault("slow", SymptomSlowChecks, Degraded, after(rules.Settle), noteAtFirst)
	ReloadRefused       = fault("reload refused", Reload, Degraded)
	HeartbeatUnwatched  = fault("unwatched", SymptomHeartbeatFails, Degraded, warningSeverity)
	NotifyFails         = finding("notify fails", Unnotified, Degraded) // No message could report it.
	NotifyFailed        = note("notify failed", Unnotified)
	HeartbeatLost       = note("heartbeat failed", SymptomHeartbeatFails)
	PruningHeld         = note("pruning held", Pruning)
	LogAtRisk           = note("at risk", SymptomUnsafeLocation)
	OftenKilled         = note("often killed", SymptomKilled)
	SettingOdd          = note("suspect setting", Suspect)
)

// Faults of a site's link, and of headquarters.
var (
	NoLongerASite   = fault("no longer a site", Apart, Degraded)
	SiteLockedOut   = fault("locked out", Apart, Degraded, flowTopic, needsSuccess)
	SiteUnconnected = fault("not connected", Unconnected, Degraded)
	TwoHeadquarters = fault("two headquarters", SymptomTwoHeadquarters, Degraded)
	CollectingFails = fault("not collecting", Apart, Critical, after(rules.Patience))
	CollectLinkDown = fault("link down", Apart, Degraded, after(rules.Patience))
	SiteSilent      = fault("silent", SymptomSiteSilent, Degraded)
	SiteIncomplete  = fault("incomplete", Apart, Degraded, warningSeverity)
	SiteStopped     = fault("site stopped", SymptomSiteStalled, Degraded)
	SiteHeldUp      = note("site held up", Apart)
	SiteOffline     = note("offline", Apart, after(time.Minute))
	CredentialsOld  = note("old credentials", Apart)
	LoginRejected   = note("login rejected", SymptomLoginRejected)
	SiteCopied      = note("site copied", Copied)
	IDReused        = note("id reused", SymptomIDReused)
	HubRestored     = note("hub restored", Restored)
)

// Only `outlog doctor` reports these kinds.
var (
	SettingsRefused = finding("settings refused", SymptomInvalidSettings, Degraded)
	NotAnswering    = finding("not answering", Silent, Degraded)
	NotWritable     = finding("not writable", ReadOnly, Degraded)
	FullSoon        = finding("full soon", Filling, Degraded)
	FullLater       = note("full later", Filling)
	RateLimitHit    = note("limit met", SymptomRateLimited)
	NotRunning      = note("not running", Stopped)
	ServesNoHTTP    = note("serves no HTTP", Locked)
	VariableIgnored = note("variable ignored", SymptomVariableIgnored)
	WALLarge        = note("large WAL", WAL)
	StoreSetAside   = note("store set aside", Quarantine)
	UpgradeCopyKept = note("upgrade copy kept", SymptomUpgradeCopyKept)
	EventsChanged   = note("events changed", Damaged)
	TypeUntaken     = note("type not taken", Untaken)
	ClockBehind     = note("clock behind", SymptomFutureEvents)
	DirectoryOpen   = note("open directory", SymptomDirectoryExposed)
	DirectoryInRAM  = note("directory in memory", SymptomDirectoryInRAM)
)
