package copier

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/benbjohnson/litestream"
	"github.com/superfly/ltx"
)

const (
	defaultCompactionInterval = 30 * time.Second

	// maxCompactionSources limits how many objects one compaction has open.
	maxCompactionSources = 128
)

// times are the periods of the maintenance.
type times struct {
	compaction  [lastCompactionLevel + 1]time.Duration // for each level, the age at which its sources are due
	uploads     time.Duration                          // how long the replica keeps an upload that was compacted
	localCopies time.Duration                          // how long the disk keeps a copy that was uploaded
	day         time.Duration
}

func timesFor(interval time.Duration) times {
	return times{
		compaction:  [...]time.Duration{1: interval, 2: 10 * interval, 3: 120 * interval},
		uploads:     10 * interval,
		localCopies: 3 * interval,
		day:         2880 * interval,
	}
}

// maintenanceState decides when the replica is listed again. What is then due follows from the objects' ages alone,
// so restarts skip nothing.
type maintenanceState struct {
	generation uint64
	uploads    uint64    // the sum of the files' last uploads
	changedAt  time.Time // when that was seen to change
	endedAt    time.Time
	took       time.Duration
	err        error
}

// isDue lets the listings become rarer the longer nothing was uploaded.
func (m *maintenanceState) isDue(g *generation, t times) bool {
	var uploads uint64
	for _, f := range g.files {
		uploads += f.uploaded.Load()
	}
	if uploads != m.uploads {
		m.uploads = uploads
		m.changedAt = time.Now()
	}
	if m.generation != g.number {
		return true
	}

	idleAtLastRun := m.endedAt.Sub(m.changedAt)
	pause := t.compaction[3]
	switch {
	case m.err != nil:
		pause = 2*t.compaction[1] + m.took
	case idleAtLastRun < 2*t.compaction[1]:
		pause = t.compaction[1]
	case idleAtLastRun < 2*t.compaction[2]:
		pause = t.compaction[2]
	}
	return time.Since(m.endedAt) >= pause
}

// Maintain implements replica.Copier.
func (c *copier) Maintain(ctx context.Context) error {
	g, m := c.current.Load(), &c.maintained
	s, isAdmitted := c.owner.current()
	isReady := isAdmitted && s.isComplete() && s.Generation == g.number && g.broken.Load() == nil
	if !isReady || !m.isDue(g, c.times) {
		return m.err
	}

	startedAt := time.Now()
	m.generation = g.number
	m.err = c.maintain(ctx, g, s)
	m.endedAt = time.Now()
	m.took = m.endedAt.Sub(startedAt)
	return m.err
}

// maintain continues after an error, because a key that may not delete can still compact and renew.
func (c *copier) maintain(ctx context.Context, g *generation, s state) error {
	claims, err := c.storage.listClaims(ctx)
	if err != nil {
		return err
	}
	if latest, _ := c.owner.current(); latest.judge(claims) != nil {
		return nil // The rounds report that.
	}

	firstErr := c.deleteEarlierGenerations(ctx, claims, s)
	for _, f := range g.files {
		err := f.maintain(ctx)
		if reason, ok := errors.AsType[brokenError](err); ok {
			g.markBroken(reason)
			return nil
		}
		firstErr = cmp.Or(firstErr, err)
	}
	return firstErr
}

// deleteEarlierGenerations also deletes the outdated claims of the present one. The generation that it continues stays
// for a day, and so do those in between, which a restore of an earlier time has left behind.
func (c *copier) deleteEarlierGenerations(ctx context.Context, claims []claim, s state) error {
	firstKept := s.Source
	if time.Since(s.CompletedAt) >= c.times.day {
		firstKept = s.Generation
	}

	var outdated []claim
	deletedNames := map[uint64][]string{}
	for _, earlier := range claims {
		generation := earlier.generation()
		if generation == s.Generation && earlier.Number < s.Written {
			outdated = append(outdated, earlier)
		}
		if generation >= firstKept {
			continue
		}

		said, err := c.storage.readClaim(ctx, earlier)
		if err != nil {
			return err
		}
		for _, name := range said.Names {
			if slices.Contains(deletedNames[generation], name) {
				continue
			}
			if err := c.deleteFile(ctx, generation, name); err != nil {
				return err
			}
			deletedNames[generation] = append(deletedNames[generation], name)
		}
		outdated = append(outdated, earlier)
	}

	// The claims go last, because they say what there is to delete.
	return c.storage.deleteClaims(ctx, outdated)
}

// deleteFile deletes only objects in Litestream's layout, because the address may have other things of the user.
func (c *copier) deleteFile(ctx context.Context, generation uint64, name string) error {
	client, err := c.storage.fileClient(ctx, generation, name)
	if err != nil {
		return err
	}
	objects, err := listFile(ctx, client)
	if err != nil {
		return err
	}
	if err := deleteObjects(ctx, client, objects.all()); err != nil {
		return err
	}
	c.storage.removeLeftovers(generation, name)
	return nil
}

// maintain checks that a file can be restored, compacts its objects, deletes old ones, and renews its snapshot.
func (f *file) maintain(ctx context.Context) error {
	uploaded := f.lastUploaded()
	if uploaded == 0 {
		return nil
	}
	client, err := f.client(ctx)
	if err != nil {
		return err
	}
	objects, err := listFile(ctx, client)
	if err != nil {
		return err
	}
	if objects.restorableThrough() < uploaded {
		return errObjectsLost
	}

	var compactErr error
	for level := 1; level <= lastCompactionLevel && compactErr == nil; level++ {
		compactErr = f.compactLevel(ctx, client, objects, level)
	}

	// An unchanged file's snapshot is overwritten, so the deletion must see its age first.
	deleteErr := deleteObjects(ctx, client, objects.expired(f.copier.times))

	var snapshotErr error
	if time.Since(objects.last(snapshotLevel).CreatedAt) >= f.copier.times.day {
		snapshotErr = f.renewSnapshot(ctx)
	}
	return cmp.Or(snapshotErr, compactErr, deleteErr)
}

// compactedThrough returns the last copy that no longer needs a compaction into a level. The file has a snapshot.
func (l listing) compactedThrough(level int) ltx.TXID {
	through := l[snapshotLevel][0].MaxTXID
	for ; level <= lastCompactionLevel; level++ {
		if last := l.last(level); last != nil {
			through = max(through, last.MaxTXID)
		}
	}
	return through
}

// expired returns the objects that the last day's states do not need. The last upload always stays.
func (l listing) expired(t times) (expired []object) {
	var base ltx.TXID
	for _, snapshot := range l[snapshotLevel] {
		if time.Since(snapshot.CreatedAt) >= t.day {
			base = snapshot.MaxTXID
		}
	}

	compacted := l.compactedThrough(1)
	for _, o := range l.all() {
		isExpired := o.MaxTXID <= base
		switch o.Level {
		case snapshotLevel:
			isExpired = o.MaxTXID < base
		case uploadLevel:
			isExpired = o != l.last(uploadLevel) && o.MaxTXID <= compacted && time.Since(o.CreatedAt) >= t.uploads
		}
		if isExpired {
			expired = append(expired, o)
		}
	}
	return expired
}

// compactLevel merges the objects of the level below, if the oldest is due. It adds the results to objects.
func (f *file) compactLevel(ctx context.Context, client litestream.ReplicaClient, objects listing, level int) error {
	through := objects.compactedThrough(level)
	below := objects[level-1]
	first := slices.IndexFunc(below, func(o object) bool { return o.MaxTXID > through })
	if first < 0 || time.Since(below[first].CreatedAt) < f.copier.times.compaction[level] {
		return nil
	}

	for sources := range slices.Chunk(chain(below[first:], below[first].MinTXID-1), maxCompactionSources) {
		merged, err := f.compact(ctx, client, sources, level)
		if err != nil {
			return fmt.Errorf("compact the replica: %w", err)
		}
		objects[level] = append(objects[level], merged)
	}
	return nil
}

func (f *file) compact(ctx context.Context, client litestream.ReplicaClient, sources []object, level int) (object, error) {
	var readers []io.Reader
	for _, source := range sources {
		reader, err := f.openObject(ctx, client, source)
		if err != nil {
			return nil, err
		}
		defer reader.Close()
		readers = append(readers, bufio.NewReader(reader))
	}

	output, input := io.Pipe()
	compactor, err := ltx.NewCompactor(input, readers)
	if err != nil {
		return nil, err
	}
	compactor.HeaderFlags = ltx.HeaderFlagNoChecksum

	var merging sync.WaitGroup
	defer merging.Wait()
	defer output.Close()
	merging.Go(func() { input.CloseWithError(compactor.Compact(ctx)) })

	return client.WriteLTXFile(ctx, level, sources[0].MinTXID, sources[len(sources)-1].MaxTXID, output)
}

// openObject reads an upload from the local folder while that has it.
func (f *file) openObject(ctx context.Context, client litestream.ReplicaClient, o object) (io.ReadCloser, error) {
	if o.Level == uploadLevel {
		if local, err := os.Open(f.folder.copyPath(o.MaxTXID)); err == nil {
			return local, nil
		}
	}
	return client.OpenLTXFile(ctx, o.Level, o.MinTXID, o.MaxTXID, 0, 0)
}
