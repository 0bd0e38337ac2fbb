package copier

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/benbjohnson/litestream"
	folderclient "github.com/benbjohnson/litestream/file"
	"github.com/superfly/ltx"

	"outlog/internal/base/platform"
	"outlog/internal/maintenance/replica"
)

// An object is an LTX file in the replica. It has the changes of a range of copies.
type object = *ltx.FileInfo

// The levels of a file's objects. Level 0 has the uploads, and each of the next has compactions of the one before.
const (
	uploadLevel         = 0
	lastCompactionLevel = 3
	snapshotLevel       = litestream.SnapshotLevel
)

var (
	allLevels = []int{uploadLevel, 1, 2, lastCompactionLevel, snapshotLevel}
	silent    = slog.New(slog.DiscardHandler)
)

// storage is the bucket or the folder of a replica.
type storage struct {
	address replica.Address

	mu     sync.Mutex
	bucket *bucket // nil until its first use, and for a folder
}

// client returns Litestream's client for a path below the address.
func (s *storage) client(ctx context.Context, below string) (litestream.ReplicaClient, error) {
	fullPath := path.Join(s.address.Path, below)
	if s.address.Bucket == "" {
		// Litestream would create the parents too, and so put the replica of an unmounted disk on this machine's own.
		if parent := path.Dir(s.address.Path); !platform.Exists(parent) {
			return nil, replica.BlockedError{Err: fmt.Errorf("%s is missing; mount its disk, or create it", parent)}
		}
		client := folderclient.NewReplicaClient(fullPath)
		client.SetLogger(silent)
		return client, nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.bucket == nil {
		bucket, err := openBucket(ctx, s.address)
		if err != nil {
			return nil, err
		}
		s.bucket = bucket
	}
	return s.bucket.client(fullPath), nil
}

// fileClient returns the client for the objects of one file.
func (s *storage) fileClient(ctx context.Context, generation uint64, name string) (litestream.ReplicaClient, error) {
	return s.client(ctx, fmt.Sprint(generation, "/", name))
}

func (s *storage) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.bucket != nil {
		s.bucket.transport.CloseIdleConnections()
	}
}

// listLevel returns the objects of a level, in the order of their last copies.
func listLevel(ctx context.Context, client litestream.ReplicaClient, level int) ([]object, error) {
	iterator, err := client.LTXFiles(ctx, level, 0, false)
	if err != nil {
		return nil, fmt.Errorf("list the replica: %w", err)
	}

	var objects []object
	for iterator.Next() {
		objects = append(objects, iterator.Item())
	}
	if err := cmp.Or(iterator.Err(), iterator.Close()); err != nil {
		return nil, fmt.Errorf("list the replica: %w", err)
	}

	slices.SortStableFunc(objects, func(a, b object) int { return cmp.Compare(a.MaxTXID, b.MaxTXID) })
	return objects, nil
}

// listing has the objects of one file, by their level.
type listing map[int][]object

func listFile(ctx context.Context, client litestream.ReplicaClient) (listing, error) {
	byLevel := listing{}
	for _, level := range allLevels {
		objects, err := listLevel(ctx, client, level)
		if err != nil {
			return nil, err
		}
		byLevel[level] = objects
	}
	return byLevel, nil
}

func (l listing) all() (objects []object) {
	for _, level := range allLevels {
		objects = append(objects, l[level]...)
	}
	return objects
}

// last returns the object of a level that has the latest copy, or nil.
func (l listing) last(level int) object {
	if len(l[level]) == 0 {
		return nil
	}
	return l[level][len(l[level])-1]
}

// restorableThrough returns the last copy that a restore reaches, or 0.
func (l listing) restorableThrough() ltx.TXID {
	snapshot := l.last(snapshotLevel)
	if snapshot == nil {
		return 0
	}

	later := chain(l.all(), snapshot.MaxTXID)
	if len(later) == 0 {
		return snapshot.MaxTXID
	}
	return later[len(later)-1].MaxTXID
}

// chain returns the objects that continue a copy without a gap, as far as they reach. Objects may overlap, because
// a write that has failed may have arrived anyway.
func chain(objects []object, after ltx.TXID) (links []object) {
	byStart := slices.SortedFunc(slices.Values(objects), func(a, b object) int {
		return cmp.Or(cmp.Compare(a.MinTXID, b.MinTXID), cmp.Compare(b.MaxTXID, a.MaxTXID))
	})
	for _, candidate := range byStart {
		if ltx.IsContiguous(after, candidate.MinTXID, candidate.MaxTXID) {
			links = append(links, candidate)
			after = candidate.MaxTXID
		}
	}
	return links
}

func deleteObjects(ctx context.Context, client litestream.ReplicaClient, objects []object) error {
	if len(objects) == 0 {
		return nil
	}
	if err := client.DeleteLTXFiles(ctx, objects); err != nil {
		return fmt.Errorf("delete from the replica: %w", err)
	}
	return nil
}

// removeLeftovers removes what a folder still has of a deleted file: unfinished uploads, and empty folders.
func (s *storage) removeLeftovers(generation uint64, name string) {
	if s.address.Bucket != "" {
		return
	}

	generationFolder := path.Join(s.address.Path, fmt.Sprint(generation))
	fileFolder := path.Join(generationFolder, name)
	for _, level := range allLevels {
		levelFolder := litestream.LTXLevelDir(fileFolder, level)
		entries, _ := os.ReadDir(levelFolder)
		for _, entry := range entries {
			if strings.HasSuffix(entry.Name(), ".ltx.tmp") {
				_ = os.Remove(path.Join(levelFolder, entry.Name()))
			}
		}
		_ = os.Remove(levelFolder) // It stays unless it is empty, and so do the others.
	}
	for _, folder := range []string{litestream.LTXDir(fileFolder), fileFolder, generationFolder} {
		_ = os.Remove(folder)
	}
}
