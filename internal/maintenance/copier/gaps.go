package copier

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/benbjohnson/litestream"
	"github.com/superfly/ltx"

	"outlog/internal/base/platform"
)

// gapsPath is the folder of a file's gaps, below that of its objects.
const gapsPath = "gaps"

// A gap is a period in which a file was released, so that no copy has its states. It ends with the next copy. Like a
// claim, it is stored in the replica as an LTX file, whose range is After.
type gap struct {
	After ltx.TXID  `json:"after"` // the last copy before it
	Since time.Time `json:"since"`
}

// gaps has those of a file that the replica may lack. The local folder keeps them across restarts.
type gaps struct {
	mu       sync.Mutex
	isLoaded bool
	stored   storedGaps
}

type storedGaps struct {
	Waiting   []gap    `json:"waiting"`
	LastAfter ltx.TXID `json:"last_after"` // of the newest gap, also once that is uploaded
}

// lock locks g.mu, and reads the local record at the first call.
func (g *gaps) lock(folder localFolder) {
	g.mu.Lock()
	if g.isLoaded {
		return
	}

	g.isLoaded = true
	if text, err := os.ReadFile(folder.gapsPath()); err == nil {
		_ = json.Unmarshal(text, &g.stored) // It is replaced atomically.
	}
}

// save ignores a full disk, because this process still uploads the gaps.
func (g *gaps) save(folder localFolder) {
	text, _ := json.Marshal(g.stored) // It always encodes.
	_ = platform.ReplaceFileDurably(folder.gapsPath(), text)
}

// begin records a gap, unless it has begun already.
func (g *gaps) begin(folder localFolder, begun gap) {
	g.lock(folder)
	defer g.mu.Unlock()
	if begun.After <= g.stored.LastAfter {
		return
	}

	g.stored.Waiting = append(g.stored.Waiting, begun)
	g.stored.LastAfter = begun.After
	g.save(folder)
}

func (g *gaps) waiting(folder localFolder) []gap {
	g.lock(folder)
	defer g.mu.Unlock()
	return slices.Clone(g.stored.Waiting)
}

// markUploaded forgets the oldest waiting gaps.
func (g *gaps) markUploaded(folder localFolder, count int) {
	g.lock(folder)
	defer g.mu.Unlock()

	g.stored.Waiting = g.stored.Waiting[count:]
	g.save(folder)
}

func (s *storage) gapsClient(ctx context.Context, generation uint64, name string) (litestream.ReplicaClient, error) {
	return s.fileClient(ctx, generation, name+"/"+gapsPath)
}

// uploadGaps precedes the upload of copies, so that the replica never has a gap without its record. The caller holds
// f.uploadLock.
func (f *file) uploadGaps(ctx context.Context) error {
	waiting := f.gaps.waiting(f.folder)
	if len(waiting) == 0 {
		return nil
	}
	client, err := f.copier.storage.gapsClient(ctx, f.generation, f.name)
	if err != nil {
		return err
	}

	for _, g := range waiting {
		if err := f.copier.owner.checkUnlessRecent(ctx); err != nil {
			return err
		}
		if err := putRecord(ctx, client, g.After, g.After, g); err != nil {
			return fmt.Errorf("upload: %w", err)
		}
	}
	f.gaps.markUploaded(f.folder, len(waiting))
	return nil
}

// deleteGaps deletes the records of a file's gaps that have ended by a copy.
func (c *copier) deleteGaps(ctx context.Context, generation uint64, name string, through ltx.TXID) error {
	client, err := c.storage.gapsClient(ctx, generation, name)
	if err != nil {
		return err
	}
	records, err := listLevel(ctx, client, uploadLevel)
	if err != nil {
		return err
	}
	return c.delete(ctx, client, slices.DeleteFunc(records, func(o object) bool { return o.MaxTXID >= through }))
}

// checkNoGap returns an error if a gap has begun between a file's copy and the time for which a restore has found it.
func (s *storage) checkNoGap(ctx context.Context, generation uint64, name string, found ltx.TXID, at time.Time) error {
	client, err := s.gapsClient(ctx, generation, name)
	if err != nil {
		return err
	}
	records, err := listLevel(ctx, client, uploadLevel)
	if err != nil {
		return err
	}
	index := slices.IndexFunc(records, func(o object) bool { return o.MaxTXID >= found })
	if index < 0 {
		return nil
	}

	var next gap
	if err := getRecord(ctx, client, records[index], &next); err != nil {
		return fmt.Errorf("read the record of a gap: %w", err)
	}
	from := nextSecond(next.Since)
	if !at.After(from) {
		return nil
	}

	end, err := s.firstStateAfter(ctx, generation, name, next.After)
	if err != nil {
		return err
	}
	if end.IsZero() {
		return fmt.Errorf("the replica has no state of %s after %s, because outlog had stopped copying the file; give --at that time",
			name, from.Format(time.RFC3339))
	}
	return fmt.Errorf("the replica has no state of %s between %s and %s, because outlog had stopped copying the file; give --at one of those times",
		name, from.Format(time.RFC3339), nextSecond(end).Format(time.RFC3339))
}

// firstStateAfter returns the time of the first state of a file that follows a copy, or zero if there is none.
func (s *storage) firstStateAfter(ctx context.Context, generation uint64, name string, id ltx.TXID) (time.Time, error) {
	client, err := s.fileClient(ctx, generation, name)
	if err != nil {
		return time.Time{}, err
	}
	objects, err := listFile(ctx, client)
	if err != nil {
		return time.Time{}, err
	}

	var first object
	for _, o := range objects.all() {
		if ltx.IsContiguous(id, o.MinTXID, o.MaxTXID) && (first == nil || o.MaxTXID < first.MaxTXID) {
			first = o
		}
	}
	if first == nil {
		return time.Time{}, nil
	}
	return fetchTime(ctx, client, first)
}

// nextSecond returns the first whole second in UTC for which --at finds a state of this time.
func nextSecond(t time.Time) time.Time { return t.UTC().Truncate(time.Second).Add(time.Second) }
