package retention

import (
	"encoding/json"
	"errors"
	"io"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/parquet-go/parquet-go"

	"outlog/internal/base/platform"
	"outlog/outbox"
)

// ReadIDs returns positions and ids of a file's events, as a run reads them when it finds
// the file.
func ReadIDs(path string) (out map[int64]string, err error) {
	out = map[int64]string{}
	entries, err := ArchiveFile{Path: path}.readEvents()
	for _, e := range entries {
		out[e.Position] = e.EventID
	}
	return out, err
}

// row is a row of a Parquet file.
type row struct {
	CommonColumns
	CreatedAt int64  `parquet:"created_at,timestamp(microsecond)"`
	Payload   []byte `parquet:"payload"`
	Raw       string `parquet:"raw"`
}

// ReadArchive returns a file's events with all that is in it.
func ReadArchive(path string) (out []outbox.Record, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if strings.HasSuffix(path, ".parquet") {
		in := parquet.NewGenericReader[row](f)
		defer in.Close()
		rows := make([]row, in.NumRows())
		for n := 0; n < len(rows); {
			more, err := in.Read(rows[n:])
			if n += more; err != nil && err != io.EOF {
				return nil, err
			}
		}
		for _, r := range rows {
			record := outbox.Record{Position: r.Position, EventID: r.EventID, AggregateType: r.AggregateType, AggregateID: r.AggregateID,
				AggregateVersion: r.AggregateVersion, Previous: r.PreviousPosition, Type: r.Type, SchemaVersion: int(r.SchemaVersion),
				ContentType: r.ContentType, RawHeaders: r.Headers, CreatedAt: time.UnixMicro(r.CreatedAt).UTC(), Payload: r.Payload}
			var raw map[string][]byte
			err = errors.Join(err, json.Unmarshal([]byte(r.Raw), &raw))
			out = append(out, restore(record, raw))
		}
		return out, err
	}
	zip, err := zstd.NewReader(f)
	if err != nil {
		return nil, err
	}
	defer zip.Close()
	for lines := json.NewDecoder(zip); ; {
		var l ndjsonEvent
		if err := lines.Decode(&l); err == io.EOF {
			return out, nil
		} else if err != nil {
			return nil, err
		}
		if l.Payload != nil {
			l.PayloadBase64 = []byte(*l.Payload)
		}
		out = append(out, restore(outbox.Record{Position: l.Position, EventID: l.EventID, AggregateType: l.AggregateType, AggregateID: l.AggregateID,
			AggregateVersion: l.AggregateVersion, Previous: l.PreviousPosition, Type: l.Type, SchemaVersion: int(l.SchemaVersion),
			ContentType: l.ContentType, RawHeaders: l.Headers, CreatedAt: l.CreatedAt, Payload: l.PayloadBase64}, l.Raw))
	}
}

// restore puts back the bytes that are not UTF-8.
func restore(r outbox.Record, raw map[string][]byte) outbox.Record {
	for name, bytes := range raw {
		*map[string]*string{"event_id": &r.EventID, "aggregate_type": &r.AggregateType, "aggregate_id": &r.AggregateID,
			"type": &r.Type, "content_type": &r.ContentType, "headers": &r.RawHeaders}[name] = string(bytes)
	}
	return r
}

// FailAfter makes the files that d creates take only n more bytes, then fail as
// a full disk does.
func (a *Archive) FailAfter(n int, err error) {
	encode := a.encode
	a.encode = func(w io.Writer, records iter.Seq[*outbox.Record]) error {
		return encode(&fullFile{Writer: w, left: n, err: err}, records)
	}
}

// Files returns the paths of the archive's files, in the order of their first positions.
func (a *Archive) Files() ([]string, error) {
	return filepath.Glob(filepath.Join(a.path, "outlog-"+a.logID+"-*"))
}

type fullFile struct {
	io.Writer
	left int
	err  error
}

func (f *fullFile) Write(b []byte) (int, error) {
	if f.left -= len(b); f.left < 0 {
		return 0, f.err
	}
	return f.Writer.Write(b)
}

// SetFreeSpace makes loops see a large disk with so many free bytes, until the test ends.
func SetFreeSpace(t *testing.T, free int64) {
	spaceOf = func(string) (platform.Space, error) { return platform.Space{Free: free, Total: 1 << 40}, nil }
	t.Cleanup(func() { spaceOf = platform.SpaceOf })
}
