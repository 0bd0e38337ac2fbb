package datadir

// These files are named like the database, plus a suffix.
var (
	Lock         = companion(".lock", Directory)
	Owner        = companion(".owner", Directory)
	Waiting      = companion(".waiting", Directory)
	Release      = companion(".release", Directory)
	KeepRows     = companion(".keep-rows", Directory)
	Reserve      = companion(".reserve", Directory)
	Token        = companion(".token", Directory)
	LastStart    = companion(".started", Directory)
	Replica      = companion(".replica", Directory)
	LastBackup   = companion(".last-backup", Directory)
	LastRestore  = companion(".last-restore", Directory)
	Restoring    = companion(".restoring", Directory)
	Unstarted    = companion(".unstarted", Directory)
	Copying      = companion(".copying", Directory)
	UpgradeCopy  = companion(".before-migration-", Directory)
	RestoreAside = companion(".before-restore-", Directory)
	Damaged      = companion(".damaged-", Directory)

	StreamClaim = companion(".stream", History)

	Suspect = companion(".suspect", DatabaseFile)
	Stakes  = companion(".stakes", DatabaseFile)

	AckLog  = companion("-tail-", Events)
	Pruning = companion(".pruning", Events)

	// A Go program keeps these two next to its database. The first replaces Stream if it has no data directory.
	OwnStream = companion(".jetstream", Events)
	Targets   = companion(".targets", Events)
)

// These files have a fixed name in the data directory.
var (
	Database      = entry(DatabaseName, Directory)
	StartRecord   = entry("settings.json", Directory)
	Logins        = entry("logins.json", Directory)
	Claims        = entry(".outlog-claims", Directory)
	GitIgnore     = entry(".gitignore", Directory)
	ReloadRequest = entry("reload.request", Directory)
	ReloadResult  = entry("reload.json", Directory)
	Secret        = entry("secret-", Directory)
	Waiter        = entry(DatabaseName+".waiter-", Directory)
	BadStream     = entry(streamName+BadStreamSuffix, Directory)

	Recovered = entry(DatabaseName+".recovered", History)
	Marks     = entry(DatabaseName+".marks", History)
	Awaited   = entry(DatabaseName+".awaited", History)
	Overlap   = entry(DatabaseName+".overlap", History)

	Stream = entry(streamName, Events)
	Leases = entry("leases-", Events)
)

// DatabaseName is the name of the log's database in a data directory.
const DatabaseName = "outlog.db"

// BadStreamSuffix follows the path of a stream's store that is kept for analysis.
const BadStreamSuffix = ".bad"

const streamName = "jetstream"
