package restore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/cli/sidecar"
	"outlog/internal/maintenance/backups"
	"outlog/internal/maintenance/replica"
)

// downloadOnly implements --to. It writes nothing to the replica, so the running machine continues.
func (r *restorer) downloadOnly(ctx context.Context) error {
	from, folder := r.source.replica, platform.Absolute(r.opts.Replica.To)
	if entries, _ := os.ReadDir(folder); len(entries) > 0 {
		return fmt.Errorf("%s is not empty; name a new folder with --to", folder)
	}
	generation, err := from.remote.Find(ctx, r.opts.Replica.At)
	if err != nil {
		return err
	}
	if err := platform.MkdirAllPrivate(folder); err != nil {
		return err
	}

	// The log comes first. A running machine uploads a row before its event, so the later files have those rows.
	r.describeGeneration(generation)
	if generation.IsRunLog && r.opts.Sidecar == nil {
		return fmt.Errorf("cannot verify %s: %w", r.source.replica.address, sidecar.ErrNotLinked)
	}
	r.source.IsRunLog = generation.IsRunLog
	if err := r.downloadAndVerify(ctx, generation, replica.LogName, folder); err != nil {
		return err
	}
	for _, name := range generation.Names {
		if name == replica.LogName {
			continue
		}
		if err := r.downloadAndVerify(ctx, generation, name, folder); err != nil {
			return err
		}
	}

	r.printf("The replica is unchanged. To continue from it, run this command without --to.")
	return nil
}

func (r *restorer) downloadAndVerify(ctx context.Context, generation replica.Generation, name, folder string) error {
	path := filepath.Join(folder, name)
	if err := r.source.replica.remote.Download(ctx, generation, name, path); err != nil {
		return err
	}
	_ = os.Chmod(path, 0o600) // Some file systems have no modes.

	var err error
	if name == replica.LogName {
		r.place.database = path
		err = r.verifyLog(ctx, path)
	} else {
		err = r.checkFile(ctx, path, path)
	}
	if err != nil {
		return fmt.Errorf("%s fails its checks: %w", path, ofCopy(err))
	}

	r.printf("%s is downloaded and verified (%s).", human.Printable(path), human.Size(backups.FileSize(path)))
	return nil
}

// keepLocal implements --keep-local. The next start uploads the files as the generation that is claimed here.
func (r *restorer) keepLocal(ctx context.Context) (err error) {
	from := r.source.replica
	var hasLog bool
	if r.place, hasLog = findExistingLog(ctx, r.opts); r.place.database == "" {
		return errors.New("nothing was changed, because --dir names no place for a log")
	}

	lock, err := r.lockLog()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Release()) }()
	if err := backups.CheckNotRestoring(r.place.database); err != nil {
		return err
	}

	r.describeLocalFiles(ctx, hasLog)
	r.printf("At the next start, these files REPLACE what %s has, and its present state is deleted a day later.",
		human.Printable(from.address.String()))
	r.printf("This machine takes the replica. An outlog that still writes to it STOPS.\n")
	if !r.opts.Confirm() {
		return errors.New("nothing was changed; --yes continues without asking")
	}

	if from.state, err = from.remote.Claim(ctx, replica.Purpose{Log: r.place.database, IsNewLog: !hasLog}); err != nil {
		return err
	}

	// An emptied replica counts its generations from 1 again, so the old copies must not look like the new one's.
	stateFolder := replica.StateFolder(r.place.database)
	if err := os.RemoveAll(filepath.Join(stateFolder, from.address.StateName())); err != nil {
		return err
	}
	if err := r.writeReplicaState(stateFolder); err != nil {
		return err
	}

	r.printf("This disk has the replica. Start outlog, which then uploads all files.")
	return nil
}

func (r *restorer) describeLocalFiles(ctx context.Context, hasLog bool) {
	database := human.Printable(r.place.database)
	switch log := readOldLog(ctx, r.place.database); {
	case !hasLog:
		r.printf("%s is MISSING, so an empty log begins.", database)
	case log.readErr != nil:
		r.printf("%s CANNOT be read: %s", database, human.Printable(log.readErr.Error()))
	default:
		r.printf("%s has the log %s up to position %d.", database, log.LogID, log.Head)
	}

	for _, path := range r.listedFiles() {
		if platform.Exists(path) {
			r.printf("%s has %s, and was last changed at %s.",
				human.Printable(path), human.Size(backups.FileSize(path)), formatTime(lastChange(path)))
		} else {
			r.printf("%s is MISSING.", human.Printable(path))
		}
	}
}
