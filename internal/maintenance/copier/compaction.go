package copier

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"time"

	"github.com/superfly/ltx"
)

const (
	// maxCompactionSources limits how many objects one compaction has open.
	maxCompactionSources = 128

	// maxLocalParts is how many local copies a compaction reads in place of one upload.
	maxLocalParts = 6

	// minUploads is how many uploads are worth a compaction into the first level. Fewer stay for a day.
	minUploads = 3

	// An object is large if it has minLargeBytes, and more than a quarter of the bytes of its run.
	minLargeBytes = 1 << 20
)

// compactLevel merges each run of objects into a level, if that is worth it, and its oldest object is due.
func (f *file) compactLevel(ctx context.Context, level int) error {
	t := f.copier.times
	runs := findRuns(f.memory.refresh().plan(), level, t.span)
	if level == 1 {
		var err error
		if runs, err = f.splitByCopyTimes(ctx, runs); err != nil {
			return fmt.Errorf("compact the replica: %w", err)
		}
	}

	for _, run := range runs {
		isWorthIt := len(run) >= minUploads || (level > 1 && len(run) > 0)
		if !isWorthIt || time.Since(run[0].CreatedAt) < t.compaction[level] {
			continue
		}

		if err := f.copier.owner.checkUnlessRecent(ctx); err != nil {
			return err
		}
		if err := f.compact(ctx, run, level); err != nil {
			return cmp.Or(f.findDamage(ctx, run), fmt.Errorf("compact the replica: %w", err))
		}
		f.memory.forgetPeriods(run[0].MinTXID, run[len(run)-1].MaxTXID)
	}
	return nil
}

// splitByCopyTimes splits runs of uploads so that the copies of each were made within a span. The uploads after an
// outage arrive together, and merging them would delete its states.
func (f *file) splitByCopyTimes(ctx context.Context, runs [][]object) (split [][]object, err error) {
	for _, run := range runs {
		if len(run) < minUploads {
			continue
		}

		var from time.Time
		for i, upload := range run {
			made, err := f.periodOf(ctx, upload)
			if err != nil {
				return nil, err
			}
			if i == 0 || made.to.Sub(from) >= f.copier.times.span {
				split = append(split, nil)
				from = made.from
			}
			split[len(split)-1] = append(split[len(split)-1], upload)
		}
	}
	return split, nil
}

// periodOf makes a request only for an earlier process's upload whose copies are gone.
func (f *file) periodOf(ctx context.Context, upload object) (period, error) {
	if made, isKnown := f.memory.periodOf(upload); isKnown {
		return made, nil
	}
	from, fromErr := f.folder.timeOf(upload.MinTXID)
	to, toErr := f.folder.timeOf(upload.MaxTXID)
	if fromErr == nil && toErr == nil {
		return period{from: from, to: to}, nil
	}

	client, err := f.client(ctx)
	if err != nil {
		return period{}, err
	}
	if to, err = fetchTime(ctx, client, upload); err != nil {
		return period{}, cmp.Or(f.findDamage(ctx, []object{upload}), err)
	}
	f.memory.recordPeriod(upload.MaxTXID, period{from: to, to: to})
	return period{from: to, to: to}, nil
}

// findRuns returns the neighbours in a plan that one compaction into a level could merge. A run may be empty.
func findRuns(plan []object, level int, span time.Duration) (runs [][]object) {
	endsRun := func(o object) bool {
		if o.Level >= level {
			return true
		}
		if level == 1 { // Its sources are deleted, and with them their states.
			return o.CreatedAt.Sub(plan[0].CreatedAt) >= span
		}
		return o.Level == uploadLevel && time.Since(o.CreatedAt) < span // The first level may still merge it.
	}

	for len(plan) > 0 {
		run := plan[:min(len(plan), maxCompactionSources)]
		if end := slices.IndexFunc(run, endsRun); end >= 0 {
			run = run[:end]
		}
		runs = append(runs, splitAtLargeObjects(run)...)
		plan = plan[max(len(run), 1):]
	}
	return runs
}

// splitAtLargeObjects leaves out each large object, which every level would otherwise upload again.
func splitAtLargeObjects(run []object) (runs [][]object) {
	var bytes int64
	for _, o := range run {
		bytes += o.Size
	}

	start := 0
	for i, o := range run {
		if o.Size >= minLargeBytes && o.Size > bytes/4 {
			runs = append(runs, run[start:i])
			start = i + 1
		}
	}
	return append(runs, run[start:])
}

func (f *file) compact(ctx context.Context, run []object, level int) error {
	var sources []io.ReadCloser
	next := run[0].MinTXID
	for _, o := range run {
		parts, err := f.openObject(ctx, o, next)
		if err != nil {
			closeAll(sources)
			return err
		}
		sources = append(sources, parts...)
		next = o.MaxTXID + 1
	}

	return stream(
		func(merged io.Writer) error { return merge(ctx, merged, sources) },
		func(merged io.Reader) error {
			return f.write(ctx, merged, level, run[0].MinTXID, run[len(run)-1].MaxTXID)
		})
}

// openObject reads an upload from the local folder while that has its copies. Those before first are not needed,
// because the object overlaps the one before.
func (f *file) openObject(ctx context.Context, o object, first ltx.TXID) ([]io.ReadCloser, error) {
	if o.Level == uploadLevel && o.MaxTXID-first < maxLocalParts {
		if copies, err := f.folder.open(first, o.MaxTXID); err == nil {
			return copies, nil
		}
	}

	body, err := f.download(ctx, o)
	if err != nil {
		return nil, err
	}
	return []io.ReadCloser{body}, nil
}

func (f *file) download(ctx context.Context, o object) (io.ReadCloser, error) {
	client, err := f.client(ctx)
	if err != nil {
		return nil, err
	}
	return client.OpenLTXFile(ctx, o.Level, o.MinTXID, o.MaxTXID, 0, 0)
}

// findDamage reads the sources of a failed compaction again. It returns a brokenError if one is missing, or arrives
// whole with a wrong checksum. A failure of the link proves nothing, so it then returns nil.
func (f *file) findDamage(ctx context.Context, sources []object) error {
	for _, source := range sources {
		body, err := f.download(ctx, source)
		if errors.Is(err, fs.ErrNotExist) {
			return errObjectsLost
		}
		if err != nil {
			return nil
		}

		link := &watchedReader{Reader: body}
		err = ltx.NewDecoder(bufio.NewReader(link)).Verify()
		_ = body.Close()
		if link.hasFailed {
			return nil
		}
		if err != nil {
			return errObjectDamaged
		}
	}
	return nil
}

// watchedReader tells the errors of a reader from those of what it has read.
type watchedReader struct {
	io.Reader
	hasFailed bool
}

func (r *watchedReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err != nil && err != io.EOF {
		r.hasFailed = true
	}
	return n, err
}
