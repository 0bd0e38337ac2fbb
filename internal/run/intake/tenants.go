package intake

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"outlog/internal/base/retry"
	"outlog/outbox"
	"outlog/store"
)

// Folder has a file for each tenant.
type Folder interface {
	// Files returns the absolute path of each tenant's file, by the tenant's name. If it returns an
	// error, the map may be incomplete.
	Files() (map[string]string, error)
	// Open returns the source for a tenant's file. It does no I/O.
	Open(path string) (Source, error)
	// Capacity is how many sources may be open at once.
	Capacity() int
}

// The folder is scanned every second. With many files the interval grows, so that the scans cost
// only a few thousandths of a processor.
const (
	minScanInterval     = time.Second
	scanIntervalPerFile = 5 * time.Millisecond
)

// Tenants keeps an intake for each file of a folder, while files come and go.
type Tenants struct {
	db     *store.Engine
	reader store.ReadPool
	log    *outbox.Engine
	folder Folder
	opts   Options

	// mu guards the remaining fields. Only the goroutine in Begin or Run changes them, so that
	// goroutine may read them without the lock.
	mu          sync.Mutex
	members     map[string]*tenantMember // By tenant name.
	hasScanned  bool
	lastMatchAt time.Time
	scanErr     error
}

// tenantMember is the intake of one tenant.
type tenantMember struct {
	*Intake
	stop func() // It ends Run and waits for it. It is nil until the member is started.
}

// ensureRunning starts the intake's Run in a goroutine, unless it has been started before.
func (m *tenantMember) ensureRunning(ctx context.Context) {
	if m.stop != nil {
		return
	}

	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { _ = m.Run(ctx) }) // The intake reports its errors through its status.
	m.stop = func() {
		cancel()
		running.Wait()
	}
}

// close stops the intake if it is running, and releases its file.
func (m *tenantMember) close() {
	if m.stop != nil {
		m.stop()
	}
	_ = m.Close() // No write is pending, so an error loses nothing.
}

// NewTenants returns the tenants of a folder. It does no I/O. opts.Group is required, and none of
// its intakes may have begun yet. opts.From applies only to the files that exist at the first
// start.
func NewTenants(db *store.Engine, log *outbox.Engine, folder Folder, opts Options) *Tenants {
	opts.Group.enableTenants()
	return &Tenants{
		db:          db,
		reader:      db.Reader(),
		log:         log,
		folder:      folder,
		opts:        opts,
		members:     map[string]*tenantMember{},
		lastMatchAt: time.Now(),
	}
}

// Intakes returns the current intakes, sorted by tenant name. It is safe for concurrent use.
func (t *Tenants) Intakes() (intakes []*Intake) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, name := range slices.Sorted(maps.Keys(t.members)) {
		intakes = append(intakes, t.members[name].Intake)
	}
	return intakes
}

// LastScan reports whether the folder has been scanned, and returns the last scan's error, which
// says why some files may have no intake. It is safe for concurrent use.
func (t *Tenants) LastScan() (hasScanned bool, scanErr error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.hasScanned, t.scanErr
}

// LastMatch returns when a scan last found a file, or else when NewTenants was called. It is safe
// for concurrent use.
func (t *Tenants) LastMatch() time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.lastMatchAt
}

// newIntake returns an intake for a tenant's file, without starting it. startFrom becomes its
// Options.From.
func (t *Tenants) newIntake(name, path, startFrom string) (*Intake, error) {
	source, err := t.folder.Open(path)
	if err != nil {
		return nil, err
	}

	opts := t.opts
	opts.tenant, opts.From = name, startFrom
	return New(t.db, t.log, source, opts)
}

// isFirstStart reports whether no start with a pattern has been completed.
func (t *Tenants) isFirstStart(ctx context.Context) (isFirst bool, err error) {
	const query = `SELECT NOT EXISTS (SELECT 1 FROM intake_pattern)`
	err = t.reader.QueryRowContext(ctx, query).Scan(&isFirst)
	return isFirst, err
}

// Check prepares a start, and must be called before any target runs. At the first start, it returns
// a *FromError if the operator must say where to begin. No other problem with a file prevents a
// start. At later starts, it records which new tenants have taken the names of removed tenants.
func (t *Tenants) Check(ctx context.Context) error {
	isFirst, err := t.isFirstStart(ctx)
	if err != nil {
		return err
	}

	files, listErr := t.folder.Files() // Begin reports this error.
	if isFirst {
		return t.checkFrom(ctx, files)
	}

	isListIncomplete := listErr != nil
	excludeErr := t.excludeClosed(ctx, files, isListIncomplete)
	successionErr := t.recordSuccessions(ctx, files)
	return cmp.Or(excludeErr, successionErr)
}

// checkFrom returns a *FromError if --from is not set, and a tenant's file has too many rows to
// import them without asking. It ignores files that cannot be read, which must not prevent a start.
func (t *Tenants) checkFrom(ctx context.Context, files map[string]string) error {
	if t.opts.From != "" {
		return nil
	}

	budget := lockWaitBudget(busyGracePeriod)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		in, err := t.newIntake(name, files[name], "")
		if err != nil {
			return err
		}
		checkErr := budget.retryWhileBusy(ctx, in.resolver.check)
		if err := errors.Join(checkErr, in.Close()); errors.Is(err, ErrFrom) {
			return err
		}
	}
	return ctx.Err()
}

// recordSuccessions finds the files that took a removed tenant's name while the service was
// stopped. It records each, so that the old tenant's events are kept apart from the new tenant's.
func (t *Tenants) recordSuccessions(ctx context.Context, files map[string]string) error {
	// A name is removed if none of its records is still active (listed).
	const query = `
		SELECT tenant
		FROM intake_tenants CROSS JOIN intake_sources ON id = source
		GROUP BY tenant
		HAVING NOT max(listed)`
	removedNames, err := store.All(ctx, t.reader, scanString, query)
	if err != nil {
		return err
	}

	for _, name := range removedNames {
		if files[name] == "" {
			continue
		}

		in, err := t.newIntake(name, files[name], "")
		if err != nil {
			return err
		}
		found, err := in.resolver.findTenantRecord(ctx)
		if err != nil {
			return err
		}
		err = t.db.Update(ctx, func(tx *store.Tx) error { return in.resolver.recordSuccession(ctx, tx, found) })
		if err != nil {
			return err
		}
	}
	return nil
}

// Begin creates an intake for each existing file. Call it after Check. It does not return problems
// with files: LastScan and the intakes' statuses report those.
func (t *Tenants) Begin(ctx context.Context) error {
	isFirst, err := t.isFirstStart(ctx)
	if err != nil {
		return err
	}
	if !isFirst {
		t.scan(ctx, Beginning)
		return ctx.Err()
	}

	// --from applies only to the first start. A row in intake_pattern records that it is over.
	t.scan(ctx, cmp.Or(t.opts.From, Beginning))
	return t.db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO intake_pattern (begun_at) VALUES (?)`, tx.Now().UnixMicro())
		return err
	})
}

// Run runs the intakes until ctx ends. It scans regularly for new and missing files, and for
// operators' actions. Call it after Begin.
func (t *Tenants) Run(ctx context.Context) {
	defer t.Close()

	for {
		for _, member := range t.members {
			member.ensureRunning(ctx)
		}
		if !t.waitForNextScan(ctx) {
			return
		}
		t.scan(ctx, Beginning)
	}
}

// waitForNextScan blocks until it is time to list the tenants' files again: after a second, or
// longer with many tenants. A pending `outlog tenants close` shortens the wait. It returns false if
// ctx ends first.
func (t *Tenants) waitForNextScan(ctx context.Context) bool {
	dueAt := time.Now().Add(time.Duration(len(t.members)) * scanIntervalPerFile)
	for retry.Sleep(ctx, minScanInterval) {
		if time.Now().After(dueAt) || t.hasPendingCloseRequest(ctx) {
			return true
		}
	}
	return false
}

// Close releases the files. Run does that itself when it ends.
func (t *Tenants) Close() {
	for _, member := range t.members {
		member.close()
	}
}

// scan lists the tenants' files, creates an intake for each new file, and stops the intakes of
// files that are gone. It also carries out the requests of `outlog tenants close`, and records its
// error for LastScan. startFrom becomes Options.From of the new intakes.
func (t *Tenants) scan(ctx context.Context, startFrom string) {
	// The requests are read before the folder, so that the listing includes their files.
	closeRequests, requestsErr := readPendingCloseRequests(ctx, t.db)
	files, listErr := t.folder.Files()
	tenants, tenantsErr := readTenants(ctx, t.reader, `true`)
	isListIncomplete := listErr != nil
	excludeErr := t.excludeClosed(ctx, files, isListIncomplete)

	// If the listing is incomplete, a tenant keeps its file unless that is certainly gone.
	storedTenants := make(map[string]Tenant, len(tenants))
	for _, tenant := range tenants {
		storedTenants[tenant.Name] = tenant
		if isListIncomplete && files[tenant.Name] == "" && !tenant.isGone() {
			files[tenant.Name] = tenant.File
		}
	}

	err := cmp.Or(requestsErr, tenantsErr, excludeErr)
	if err == nil {
		// Members are removed first, so that a renamed file can take over its old record.
		removeErr := t.removeStaleMembers(ctx, files, storedTenants)
		addErr := t.addMembers(ctx, files, startFrom)
		closeErr := t.handleCloseRequests(ctx, closeRequests, addErr)
		err = cmp.Or(removeErr, addErr, closeErr)
	}

	t.opts.Group.setTenantCount(len(t.members))
	t.opts.Restored = false // It applies only to the files of the first scan.
	t.recordScan(ctx, len(files), cmp.Or(listErr, err))
}

// recordScan publishes the result of a scan. It logs only the first of several failures in a row.
func (t *Tenants) recordScan(ctx context.Context, fileCount int, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if fileCount > 0 {
		t.lastMatchAt = time.Now()
	}
	if ctx.Err() != nil {
		return
	}

	isNewFailure := err != nil && t.scanErr == nil
	if isNewFailure && t.opts.Logger != nil {
		t.opts.Logger.Warn("some tenants' files are not read", "error", err)
	}
	t.hasScanned = true
	t.scanErr = err
}

// removeStaleMembers stops the intakes of tenants whose files are gone, and records those tenants
// as missing. It also stops an intake after an operator has removed its tenant or accepted its
// copied file. The caller then creates a new intake for that file.
func (t *Tenants) removeStaleMembers(
	ctx context.Context, files map[string]string, storedTenants map[string]Tenant,
) error {
	for name, member := range t.members {
		status := member.Status()
		wasRemoved := status.HasBegun && storedTenants[name].id == 0
		wasAccepted := status.State == Copy && storedTenants[name].isAccepted
		if files[name] == "" || wasRemoved || wasAccepted {
			t.removeMember(name)
		}
	}

	var missingNames []string
	for name, tenant := range storedTenants {
		if files[name] == "" && tenant.State != Missing {
			missingNames = append(missingNames, name)
		}
	}
	if len(missingNames) == 0 {
		return nil
	}
	return markMissing(ctx, t.db, missingNames)
}

// removeMember stops a tenant's intake, and forgets it.
func (t *Tenants) removeMember(name string) {
	t.members[name].close()
	t.members[name].lag.allowDueEvents()

	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.members, name)
}

// addMembers creates an intake for each new tenant's file. It imports their first rows one file at
// a time, likely originals first, because the second of two files with the same rows is refused as
// a copy.
func (t *Tenants) addMembers(ctx context.Context, files map[string]string, startFrom string) error {
	var names []string
	for name := range files {
		if t.members[name] == nil {
			names = append(names, name)
		}
	}

	// Wait for locked files only if one file may be a copy of another, because the original must
	// then be imported first. Sorting opens the files, so it needs free file descriptors.
	var budget lockWaitBudget
	if t.hasCapacity() {
		if orderMatters := t.sortOriginalsFirst(ctx, names, files); orderMatters {
			budget = lockWaitBudget(busyGracePeriod)
		}
	}

	for i, name := range names {
		if !t.hasCapacity() {
			return fmt.Errorf("%d of %d files are not read, because the limit of open files is too low; "+
				"raise it (LimitNOFILE, ulimit -n) and restart", len(names)-i, len(files))
		}

		in, err := t.newIntake(name, files[name], startFrom)
		if err != nil {
			return err
		}

		// An error of one file does not stop the scan. The intake reports it, and tries again.
		err = budget.retryWhileBusy(ctx, in.importFirstRows)
		if errors.Is(err, store.ErrUnavailable) || ctx.Err() != nil {
			return errors.Join(err, in.Close())
		}

		t.mu.Lock()
		t.members[name] = &tenantMember{Intake: in}
		t.mu.Unlock()
	}
	return nil
}

// hasCapacity reports whether the process can open another file.
func (t *Tenants) hasCapacity() bool {
	return len(t.members)+len(t.opts.Group.listedPaths) < t.folder.Capacity()
}

// importFirstRows imports one batch from a tenant's file, so that a later file with the same rows
// is recognised as its copy. If a step only rewinds the cursor, it runs another.
func (in *Intake) importFirstRows(ctx context.Context) error {
	for {
		_, err := in.step(ctx)
		in.recordResult(ctx, err)
		if err != nil {
			return err
		}

		wasRewound := in.importer.needsRead && in.record.cursor() == 0
		if !wasRewound {
			return nil
		}
	}
}

// lockWaitBudget is the time that is left to wait for locks. Several files share it.
type lockWaitBudget time.Duration

// retryWhileBusy calls read, and repeats it while it returns ErrBusy and the budget lasts.
func (b *lockWaitBudget) retryWhileBusy(ctx context.Context, read func(context.Context) error) error {
	for {
		startedAt := time.Now()
		err := read(withoutLockWait(ctx))
		if !errors.Is(err, ErrBusy) || *b <= 0 {
			return err
		}
		if !retry.Sleep(ctx, busyRetryDelay) {
			return err
		}
		*b -= lockWaitBudget(time.Since(startedAt))
	}
}
