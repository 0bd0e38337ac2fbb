package doctor

import (
	"cmp"
	"context"

	"outlog/internal/base/laststart"
	"outlog/internal/cli/program"
	"outlog/node"
)

// logOwner is what the log says about the program that runs it.
type logOwner struct {
	isUsersProgram bool
	options        *laststart.Options // nil if the last start has not recorded them
}

// readLogOwner finds out whose log it is, unless the settings of an `outlog run` were found. If the log cannot be
// read, it relies on the record of the last start alone.
func (r Request) readLogOwner(ctx context.Context) (owner logOwner) {
	if r.IsRun {
		return owner
	}

	if record, found, _ := laststart.Read(r.Log.Database()); found {
		owner.options = &record.Options
	}

	db, err := r.Log.OpenAnyVersion(ctx)
	if err != nil {
		return owner
	}
	defer db.Close()

	if prog, err := program.Detect(ctx, db, r.Example); err == nil { // examineLog reports the error.
		owner.isUsersProgram = prog.IsUsersProgram(ctx, db)
	}
	return owner
}

// adoptOptions fills the settings that the command line has not given with the options of the last start.
func adoptOptions(config *node.Options, options laststart.Options) {
	config.Synchronous = cmp.Or(config.Synchronous, options.Synchronous)
	config.AllowNetworkFS = config.AllowNetworkFS || options.AllowNetworkFS
	config.NoBroker = options.NoBroker
	config.Retention = cmp.Or(config.Retention, options.Retention)
	config.RetentionBytes = cmp.Or(config.RetentionBytes, options.RetentionBytes)
	config.Forget = cmp.Or(config.Forget, options.Forget)
	config.MaxDisk = cmp.Or(config.MaxDisk, options.MaxDisk)
	config.Backups.Dir = options.BackupDir
}

// unknownGuarantee replaces the guarantee of a program that has not recorded its options.
const unknownGuarantee = "unknown until the program's next start, which records its options; " +
	"the forecast assumes no limits and no retention"
