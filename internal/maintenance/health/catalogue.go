package health

import (
	"time"

	"outlog/internal/maintenance/health/rules"
)

// The catalogue lists every kind of problem, with its name, its symptom, and how the rules treat it.
// kind.go explains the constructors and their options. The names in quotes must not change: they are
// stored, and a service sends them to the commands.

// These kinds describe the causes that package rules derives for targets, consumers and relays.
var (
	ReceiverFails = wording("receiver fails", Still, rules.Stalled)
	WorkerMissing = wording("worker missing", NoWorker, rules.Stalled)
	HandlerStalls = wording("handler stalls", Hanging, rules.Stalled)
	NothingIsSent = wording("nothing is sent", Still, rules.Stalled, hung)
	RelayStands   = wording("relay stands", Unstreamed, rules.Stalled, hung)
	TargetShutOut = wording("target shut out", Still, rules.ShutOut)
	RowsShutOut   = wording("rows shut out", Rows, rules.ShutOut)
	EventsFail    = wording("events fail", Retried, rules.Failing, noteAtFirst, mild)
	TargetLate    = wording("target late", Behind, rules.Late)
	EventsDead    = wording("events dead", Dead, rules.Aside)
	RowsInvalid   = wording("rows invalid", Rows, rules.Aside)
)

// Faults of targets, consumers and the stream.
var (
	ReceiverGone    = fault("gone", Gone, Critical, flow, needsProof)
	ConsumerBlocked = fault("blocked by the database", Busy, Critical, flow, after(rules.Check))
	HandlerHangs    = fault("hanging", Hanging, Degraded, flow, after(rules.Long), noteAtFirst, mild)
	BrokerDown      = fault("down", Unstreamed, Critical, flow)
	RelayBlocked    = fault("blocked", Unstreamed, Critical, flow, after(rules.Check))
	StreamLossy     = fault("lossy", Lossy, Degraded)
	StreamUnread    = fault("unreadable stream", SourceDown, Degraded, after(rules.Check))
	Expires         = fault("expiring", Expiring, Degraded)
	TargetSilent    = fault("no events", NoEvents, Degraded)
	HoldsWriter     = finding("holds the writer", Hanging, Critical) // The database has the incident.
	TargetPaused    = note("paused", Still)
	TargetLeftOver  = note("left over", Pruning)
	FailedUnwatched = finding("failed while not running", Retried, Degraded, mild)
	NotRecovered    = finding("not recovered", Unproven, Degraded, mild)
)

// Faults of sources and captured tables.
var (
	FileUnread      = fault("unreadable", Unread, Critical, flow)
	FileAwaited     = fault("awaited", Unread, Critical, flow, mild)
	ImportHangs     = fault("import hangs", Unread, Critical, flow, hung)
	RowsUnstored    = fault("rows not stored", Unread, Critical, flow, after(rules.Settle), noteAtFirst)
	TenantsUnread   = fault("tenants not read", Unread, Critical, flow, after(rules.Patience), noteAtFirst)
	TenantUnsettled = fault("tenant not readable yet", Unread, Degraded, flow, after(rules.Patience), noteAtFirst, mild)
	TenantMissing   = fault("tenant missing", Vanished, Degraded, mild)
	TenantCopied    = fault("tenant copied", Duplicate, Degraded, mild)
	TableUncaptured = fault("not captured", Uncaptured, Critical, flow)
	TableAbsent     = fault("absent", Uncaptured, Critical, flow, after(rules.Patience), noteAtFirst)
	TableUnsettled  = fault("in a migration", Uncaptured, Critical, flow, after(rules.Patience))
	ChangesUnstored = fault("changes not stored", Uncaptured, Critical, flow, after(rules.Settle), noteAtFirst)
	TableEmptied    = fault("emptied", Emptied, Critical)
	ColumnsDropped  = fault("columns dropped", Partly, Degraded)
	TablePartly     = note("partly captured", Partly)
	CopyKept        = note("copy kept", Copy)
	RowsUnlisted    = note("rows of an unlisted file", Rows)
	RowsKept        = note("rows kept", Kept)
	RowOdd          = note("odd row", Odd)
	TableReread     = note("read again", Reread)
	DirectoryFresh  = note("new or restored", Fresh)
	CaptureBegun    = note("first scan", Fresh, routine)
	FileExpected    = note("file expected", Unread, routine)
	TableExpected   = note("table expected", Uncaptured, routine)
)

// Faults of the storage and the process.
var (
	WritesFail         = fault("writes fail", NoWrites, Critical)
	WriteHangs         = fault("a write hangs", NoWrites, Critical, hung)
	CallbackHolds      = fault("held by a callback", Holding, Critical)
	LogLocked          = fault("locked", Busy, Critical)
	LogReplaced        = fault("replaced", Replaced, Critical)
	LogReadOnly        = fault("read-only", ReadOnly, Critical)
	LogDamaged         = fault("damaged", Damaged, Critical)
	LogSuspect         = finding("suspect", Damaged, Critical) // It needs no alarm: a check follows in seconds.
	LogRecovered       = fault("recovered", Fresh, Degraded)
	WALPinned          = fault("WAL pinned", WAL, Critical)
	DiskFull           = fault("full", Full, Critical, room)
	BudgetSpent        = fault("max_disk reached", Filling, Critical, room)
	DiskFills          = fault("filling", Filling, Degraded, room)
	BudgetNarrow       = fault("max_disk near", Filling, Degraded, room, mild)
	PruningFails       = fault("pruning fails", Pruning, Degraded, after(pruningRounds), noteAtFirst)
	RunFailed          = finding("run failed", Stopped, Critical)  // No later check could open an incident.
	NotStarted         = finding("not started", Stopped, Critical) // There is no log to store an incident.
	SuccessorWaits     = note("successor waits", Locked)
	Crashing           = fault("crashing", Killed, Degraded)
	ChecksSlow         = fault("slow", Slow, Degraded, after(rules.Settle), noteAtFirst)
	ReloadRefused      = fault("reload refused", Reload, Degraded)
	HeartbeatUnwatched = fault("unwatched", Unheard, Degraded, mild)
	NotifyFails        = finding("notify fails", Unnotified, Degraded) // No message could report it.
	NotifyFailed       = note("notify failed", Unnotified)
	HeartbeatLost      = note("heartbeat failed", Unheard)
	PruningHeld        = note("pruning held", Pruning)
	LogAtRisk          = note("at risk", Risky)
	OftenKilled        = note("often killed", Killed)
	SettingOdd         = note("suspect setting", Suspect)
)

// Faults of a site's link, and of headquarters.
var (
	SiteDisowned    = fault("no longer a site", Apart, Degraded)
	SiteLockedOut   = fault("locked out", Apart, Degraded, flow, needsProof)
	SiteUnconnected = fault("not connected", Unconnected, Degraded)
	TwoHeadquarters = fault("two headquarters", Rivals, Degraded)
	CollectingFails = fault("not collecting", Apart, Critical, after(rules.Patience))
	CollectLinkDown = fault("link down", Apart, Degraded, after(rules.Patience))
	SiteSilent      = fault("silent", Quiet, Degraded)
	SiteIncomplete  = fault("incomplete", Apart, Degraded, mild)
	SiteStopped     = fault("site stopped", SiteStands, Degraded)
	SiteHeldUp      = note("site held up", Apart)
	SiteOffline     = note("offline", Apart, after(time.Minute))
	CredentialsOld  = note("old credentials", Apart)
	LoginRejected   = note("login rejected", Rejected)
	SiteCopied      = note("site copied", Copied)
	IDReused        = note("id reused", SameID)
	HubRestored     = note("hub restored", Restored)
)

// Only `outlog doctor` reports these kinds.
var (
	SettingsRefused = finding("settings refused", Settings, Degraded)
	NotAnswering    = finding("not answering", Silent, Degraded)
	NotWritable     = finding("not writable", ReadOnly, Degraded)
	FullSoon        = finding("full soon", Filling, Degraded)
	FullLater       = note("full later", Filling)
	LimitMet        = note("limit met", Limited)
	NotRunning      = note("not running", Stopped)
	ServesNoHTTP    = note("serves no HTTP", Locked)
	VariableIgnored = note("variable ignored", Ignored)
	WALLarge        = note("large WAL", WAL)
	StoreSetAside   = note("store set aside", Quarantine)
	UpgradeCopyKept = note("upgrade copy kept", OldLog)
	EventsChanged   = note("events changed", Damaged)
	TypeUntaken     = note("type not taken", Untaken)
	ClockBehind     = note("clock behind", Clock)
	DirectoryOpen   = note("open directory", Modes)
	DirectoryInRAM  = note("directory in memory", Memory)
)
