package restore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"outlog/internal/admin/intakestate"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/sqlitefile"
	"outlog/internal/maintenance/backups"
	"outlog/internal/maintenance/replica"
)

// ReplicaOptions are the choices that only the restore of a replica has.
type ReplicaOptions struct {
	// IfMissing restores without asking, but only if the log is missing and the replica is not empty.
	IfMissing bool
	// To is a folder into which the files are only downloaded and verified, without a claim.
	To string
	// At chooses an earlier state, unless it is zero.
	At time.Time
	// KeepLocal makes this disk's files the replica's next generation, and downloads nothing.
	KeepLocal bool
}

// replicaSource is a replica that is restored.
type replicaSource struct {
	address    replica.Address
	remote     replica.Remote
	generation replica.Generation

	apps  []app             // all of the application's files that it has
	state replica.StateFile // zero until the replica is claimed
}

// runReplica is Run for the address of a replica.
func runReplica(ctx context.Context, opts Options) error {
	if replica.Linked.Connect == nil {
		return errors.New("this program does not import outlog/replica; restore with the outlog binary, and name the log with --dir")
	}
	address, err := addressOf(opts)
	if err != nil {
		return err
	}

	from := &replicaSource{address: address, remote: replica.Linked.Connect(address)}
	defer from.remote.Close()
	r := &restorer{opts: opts, source: source{replica: from}}
	r.source.info = closestExisting(opts.Target)

	switch {
	case opts.Replica.To != "":
		return r.downloadOnly(ctx)
	case opts.Replica.KeepLocal:
		return r.keepLocal(ctx)
	}
	return r.restoreReplica(ctx)
}

// addressOf returns the address of the source. Without a query, it has that of the same replica in the settings.
func addressOf(opts Options) (replica.Address, error) {
	address, err := replica.ParseAddress(opts.Source)
	if err != nil {
		return replica.Address{}, err
	}
	if opts.Config == nil || len(address.Query) > 0 {
		return address, nil
	}

	configured, _ := replica.ParseAddress(opts.Config.ReplicaURL) // The settings may have none.
	if configured.String() == address.String() {
		return configured, nil
	}
	return address, nil
}

// closestExisting returns a path's information, or else that of its closest parent that exists.
func closestExisting(path string) os.FileInfo {
	for path = platform.Absolute(path); ; path = filepath.Dir(path) {
		if info, err := os.Stat(path); err == nil || path == filepath.Dir(path) {
			return info
		}
	}
}

func (r *restorer) restoreReplica(ctx context.Context) (err error) {
	from := r.source.replica
	if r.opts.Replica.IfMissing {
		if p, exists := findExistingLog(ctx, r.opts); exists && backups.CheckNotRestoring(p.database) == nil {
			r.place = p
			return r.leaveExistingLog(ctx)
		}
		r.opts.Confirm = func() bool { return true }
		r.opts.ChooseApp = func() AppChoice { return Undecided }
	}

	from.generation, err = from.remote.Find(ctx, r.opts.Replica.At)
	if r.opts.Replica.IfMissing && r.mayStartEmpty(ctx, err) {
		r.printf("Nothing was restored, because %s has no replica yet.", human.Printable(from.address.String()))
		return nil
	}
	if err != nil {
		return err
	}

	if r.place, err = findPlace(r.opts, from.generation.IsRunLog, nil); err != nil {
		return err
	}
	r.source.IsRunLog = from.generation.IsRunLog

	err = r.restore(ctx)
	if err != nil && from.state.Name != "" {
		return fmt.Errorf("%w\nThe replica is claimed, so no machine writes to it. If a machine has sound files, "+
			"run this command there with --keep-local. Otherwise repeat it; if the replica is damaged, add --at", err)
	}
	return err
}

// mayStartEmpty reports whether a start with a new log will be accepted, given the error of Find.
func (r *restorer) mayStartEmpty(ctx context.Context, findErr error) bool {
	if !errors.Is(findErr, replica.ErrUnfinished) {
		return errors.Is(findErr, replica.ErrEmpty)
	}
	p, _ := findExistingLog(ctx, r.opts)
	return r.source.replica.remote.IsClaimedBy(ctx, p.database)
}

// leaveExistingLog ends --if-missing. It fails if only an application's file is lost, because the application would
// create an empty one, which the replica would then follow.
func (r *restorer) leaveExistingLog(ctx context.Context) error {
	for _, path := range slices.DeleteFunc(r.listedPaths(), platform.Exists) {
		generation, err := r.source.replica.remote.Find(ctx, time.Time{})
		if err != nil && !errors.Is(err, replica.ErrEmpty) && !errors.Is(err, replica.ErrUnfinished) {
			return err
		}
		if slices.Contains(generation.Names, filepath.Base(path)) {
			return fmt.Errorf("%s is missing, although its log exists; restore both without --if-missing", path)
		}
	}

	r.printf("Nothing was restored, because %s exists.", human.Printable(r.place.database))
	return nil
}

// downloadFolder is next to the log, so that a download can be renamed into its place.
func (r *restorer) downloadFolder() string {
	return filepath.Join(r.place.folder(), "."+filepath.Base(r.place.database)+".download")
}

// fetchReplica asks the user, claims the replica, and downloads it as r.source. The claim stops another machine, so
// every refusal that needs no download comes before it.
func (r *restorer) fetchReplica(ctx context.Context) (err error) {
	from := r.source.replica
	if err := os.RemoveAll(r.downloadFolder()); err != nil { // A killed restore has left it.
		return err
	}
	if err := os.Mkdir(r.downloadFolder(), 0o700); err != nil {
		return err
	}

	if err := r.confirmClaim(ctx); err != nil {
		return err
	}
	r.opts.Confirm = func() bool { return true }
	if from.state, err = from.remote.Claim(ctx, replica.Purpose{Log: r.place.database}); err != nil {
		return err
	}

	// Only now does the replica stand still. It may have gained a generation or a file.
	if from.generation, err = from.remote.Find(ctx, r.opts.Replica.At); err != nil {
		return err
	}
	if from.apps, err = r.placeReplicaApps(); err != nil {
		return err
	}

	for _, a := range from.apps {
		if r.opts.App == Keep && platform.Exists(a.path) {
			continue
		}
		if err := from.remote.Download(ctx, from.generation, filepath.Base(a.copy), a.copy); err != nil {
			return err
		}
	}
	r.source.file = filepath.Join(r.downloadFolder(), replica.LogName)
	if err := from.remote.Download(ctx, from.generation, replica.LogName, r.source.file); err != nil {
		return err
	}
	return r.source.read(ctx)
}

// confirmClaim says what will be replaced, refuses what cannot be, and asks.
func (r *restorer) confirmClaim(ctx context.Context) error {
	from := r.source.replica
	old := readOldLog(ctx, r.place.database)
	if err := r.checkProduct(from.address.String(), from.generation.IsRunLog); err != nil {
		return err
	}
	if len(old.Tables) > 0 && (!old.HasLog() || old.IsRunLog != from.generation.IsRunLog) {
		return fmt.Errorf("%s is not a replica of %s; to restore it anyway, move the present file away, or choose another --dir",
			from.address, r.place.database)
	}
	apps, err := r.placeReplicaApps()
	if err != nil {
		return err
	}

	r.describeGeneration(from.generation)
	r.printf("")
	swaps := []swap{{Path: r.place.database, Stamp: old.stamp, IsDatabase: true}}
	if len(old.Tables) > 0 || old.readErr != nil {
		r.printf("%s exists, and is moved aside.", human.Printable(r.place.database))
	}
	replaced, err := r.chooseBeforeClaim(ctx, apps)
	if err != nil {
		return err
	}
	for _, a := range replaced {
		swaps = append(swaps, swap{Path: a.path, Stamp: sqlitefile.ReadStamp(a.path).Text(), IsDatabase: true})
	}

	for _, s := range swaps {
		if err := s.checkReplaceable(); err != nil {
			return err
		}
	}
	r.stagedAt = time.Now()
	r.printf("This machine takes the replica. An outlog that still writes to it STOPS.\n")
	if !r.opts.Confirm() {
		return errDeclined
	}
	return r.watchUnused(ctx, swaps)
}

// describeGeneration says what was found, and with --at how old each file's state is.
func (r *restorer) describeGeneration(generation replica.Generation) {
	r.printf("%s has generation %d.", human.Printable(r.source.replica.address.String()), generation.Number)
	if generation.At.IsZero() {
		return
	}

	const layout = time.DateTime + " MST"
	for _, name := range generation.Names {
		r.printf("The last state of %s before %s is that of %s.",
			human.Printable(name), generation.At.UTC().Format(layout), generation.StateTimes[name].UTC().Format(layout))
	}
}

// chooseBeforeClaim settles r.opts.App, and returns the application's files that will be restored.
func (r *restorer) chooseBeforeClaim(ctx context.Context, apps []app) (restored []app, err error) {
	for _, a := range apps {
		if !platform.Exists(a.path) {
			restored = append(restored, a)
			continue
		}

		if err := checkHasNoLog(ctx, a.path); err != nil {
			return nil, err
		}
		r.printf("%s exists: %s", human.Printable(a.path), describePresent(ctx, a))
		if r.opts.App, err = r.chooseApp(); err != nil {
			return nil, err
		}
		if r.opts.App == Replace {
			restored = append(restored, a)
		}
	}
	return restored, nil
}

// placeReplicaApps matches the replica's files with the listed ones by their names. A listed file that the replica
// never had is skipped.
func (r *restorer) placeReplicaApps() (apps []app, err error) {
	table := intakestate.DefaultTable
	listed := r.listedPaths()
	if r.opts.Config != nil && r.opts.Config.Table != "" {
		table = r.opts.Config.Table
	}

	for _, name := range r.source.replica.generation.Names {
		if name == replica.LogName {
			continue
		}

		index := slices.IndexFunc(listed, func(path string) bool { return filepath.Base(path) == name })
		if index < 0 {
			return nil, fmt.Errorf("the replica has %s, and the settings for %s name no place for it; "+
				"list it in `database` under the same file name, and give those settings with --file",
				human.Printable(name), r.place.folder())
		}
		apps = append(apps, app{
			copy:  filepath.Join(r.downloadFolder(), name),
			path:  platform.RealPath(listed[index]),
			table: table,
			mode:  0o600,
		})
	}
	return apps, nil
}

// stageReplicaState prepares the record of the claim, so that it takes effect together with the files.
func (r *restorer) stageReplicaState() error {
	folder := replica.StateFolder(r.place.database)
	r.plan.Swaps = append(r.plan.Swaps, swap{Path: folder})

	staged := stagedPath(folder)
	if err := os.RemoveAll(staged); err != nil {
		return err
	}
	return r.writeReplicaState(staged)
}

// writeReplicaState stores the claim in a log's folder of replicas.
func (r *restorer) writeReplicaState(stateFolder string) error {
	from, owner := r.source.replica, r.ownerFor(r.place.database)
	folder := filepath.Join(stateFolder, from.address.StateName())
	for _, dir := range []string{stateFolder, folder} {
		if platform.Exists(dir) {
			continue
		}
		if err := makeFolderLike(dir, 0o700, owner); err != nil {
			return err
		}
	}

	path := filepath.Join(folder, from.state.Name)
	if err := platform.ReplaceFileDurably(path, from.state.Content); err != nil {
		return err
	}
	return chownLike(path, owner)
}
