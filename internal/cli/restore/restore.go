// Package restore puts a backup or a replica in the place of a log and of the application's files. It deletes nothing, and
// asks instead of guessing. README.md says what each kind of crash leaves behind.
//
// A restore has these steps, each in a file of its own:
//
//  1. source.go chooses the copy, and place.go decides where each of its files goes. replica.go claims and
//     downloads a replica, and replica_modes.go has --to and --keep-local.
//  2. log.go and app.go say what would be lost, and prepare the copies with stage.go. captured.go and delayed.go
//     fit the log's copy to the application's files.
//  3. unused.go makes sure that no program uses the old files.
//  4. exchange.go moves the old files aside, and the copies in.
//  5. advice.go says what remains to do.
package restore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"time"

	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
	"outlog/internal/cli/sidecar"
	"outlog/internal/maintenance/backups"
	"outlog/internal/maintenance/replica"
)

// AppChoice says what happens to an application's file that exists.
type AppChoice string

// The choices. They are the values of the flag --app.
const (
	Undecided AppChoice = ""
	Keep      AppChoice = "keep"
	Replace   AppChoice = "replace"
)

// Options describes a restore.
type Options struct {
	// Source is the directory of the backups, one backup, a database file, or the address of a replica.
	Source string
	// Target is a data directory, the database of a Go program, or the application's file. It need not exist.
	Target string
	App    AppChoice

	Config  *sidecar.Settings // nil if there are no settings
	Sidecar sidecar.Service   // nil in a Go program's binary

	Replica ReplicaOptions

	Out io.Writer
	// ChooseApp is called if App is needed, and Undecided. It may return Undecided too.
	ChooseApp func() AppChoice
	// Confirm is called once Out has said what would be lost.
	Confirm func() bool

	failpoint func(point string) error
	quietTime time.Duration // defaultQuietTime if it is zero
}

var errDeclined = errors.New("nothing was restored; --yes restores without asking")

// restorer is one run of a restore.
type restorer struct {
	opts   Options
	source source
	place  place

	plan     plan
	stagedAt time.Time // when the last old file was examined
}

// Run restores, or changes none of the old files. If an earlier run was interrupted while it exchanged files, Run
// finishes that one instead.
func Run(ctx context.Context, opts Options) (err error) {
	if replica.IsAddress(opts.Source) {
		return runReplica(ctx, opts)
	}

	r := &restorer{opts: opts}
	if r.source, err = chooseSource(ctx, opts.Source, opts.Out); err != nil {
		return err
	}
	if r.place, err = findPlace(opts, r.source.IsRunLog || !r.source.HasLog(), r.source.manifest); err != nil {
		return err
	}
	if r.place.database == platform.Resolve(r.source.file) {
		return fmt.Errorf("%s is in the log's place already; move it elsewhere first", r.source.file)
	}

	// The log that is replaced may be next to the copy, but is no backup.
	r.source.siblings = slices.DeleteFunc(r.source.siblings, func(other backups.Manifest) bool {
		return platform.Resolve(other.Path) == r.place.folder()
	})
	return r.restore(ctx)
}

// restore puts r.source in r.place.
func (r *restorer) restore(ctx context.Context) (err error) {
	lock, err := r.lockLog()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Release()) }()
	defer os.RemoveAll(r.downloadFolder())

	earlier, err := readPlan(r.place.database)
	if err != nil {
		return err
	}
	if len(earlier.Swaps) > 0 {
		return r.resume(ctx, earlier)
	}

	if err := r.prepare(ctx); err != nil {
		return err
	}
	return r.exchange(r.plan.Swaps)
}

// lockLog keeps every node away from the log's place.
func (r *restorer) lockLog() (*platform.Lock, error) {
	if err := r.makeDataDir(); err != nil {
		return nil, err
	}

	lock, err := platform.OwnName(r.place.database)
	if err != nil {
		return nil, err
	}

	// The service must be able to open a lock file that root has just created.
	if err := chownLike(datadir.Lock.Of(r.place.database), r.ownerFor(r.place.database)); err != nil {
		return nil, errors.Join(err, lock.Release())
	}
	return lock, nil
}

// prepare stages all files, asks the user, and stores the plan. After an error, it leaves nothing behind.
func (r *restorer) prepare(ctx context.Context) (err error) {
	wasMarked := platform.Exists(backups.RestoringPath(r.place.database))
	defer func() {
		if err == nil {
			return
		}
		// The marker goes first, because a plan without its staged files would look finished.
		markerErr := r.withdrawPlan(wasMarked)
		if markerErr == nil {
			r.removeStaged()
		}
		err = errors.Join(err, markerErr)
	}()

	// If this process is killed while it copies, a start on a new machine must not begin an empty log.
	if !platform.Exists(r.place.database) {
		if err := (plan{}).save(r.place.database); err != nil {
			return err
		}
	}

	r.plan = plan{Source: r.source.path(), SourceID: r.source.id(), StartedAt: time.Now().UTC()}
	if r.source.isReplica() {
		if err := r.fetchReplica(ctx); err != nil {
			return err
		}
	}
	if err := r.stageAll(ctx); err != nil {
		return err
	}
	if !r.opts.Confirm() {
		return errDeclined
	}

	if err := r.watchUnused(ctx, r.plan.Swaps); err != nil {
		return err
	}
	if err := r.plan.save(r.place.database); err != nil {
		return err
	}
	return checkAllUnused(r.plan.Swaps) // From now on, the marker keeps `outlog run` from starting the application.
}

func (r *restorer) stageAll(ctx context.Context) error {
	if !r.source.HasLog() {
		return r.stageLoneApp(ctx)
	}

	old := readOldLog(ctx, r.place.database)
	if err := r.checkBelongs(old); err != nil {
		return err
	}
	apps, err := r.placeApps()
	if err != nil {
		return err
	}

	r.describeSource()
	r.describeOldLog(ctx, old)
	if apps, err = r.chooseApps(ctx, apps); err != nil {
		return err
	}

	if err := r.stageLog(ctx, old, apps); err != nil {
		return err
	}
	if err := r.stageSmallFiles(ctx, old); err != nil {
		return err
	}
	if err := r.stageApps(ctx, apps, old); err != nil {
		return err
	}
	if r.source.isReplica() {
		if err := r.stageReplicaState(); err != nil {
			return err
		}
	}

	r.printCautions()
	r.plan.Advice, err = r.adviceForLog(ctx, len(apps) > 0)
	return err
}

// withdrawPlan leaves the marker as it was before this run: absent, or without a plan.
func (r *restorer) withdrawPlan(wasMarked bool) error {
	if wasMarked {
		return plan{}.save(r.place.database)
	}

	err := os.Remove(backups.RestoringPath(r.place.database))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(err, platform.SyncDir(r.place.folder()))
}

func (r *restorer) printf(format string, args ...any) { fmt.Fprintf(r.opts.Out, format+"\n", args...) }
