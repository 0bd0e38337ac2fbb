//go:build !noparquet

package retention

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/parquet-go/parquet-go"

	"outlog/outbox"
)

// row is an event as a row of a Parquet file: strings, 64-bit integers, a
// timestamp of microseconds UTC, and the payload as bytes.
type row struct {
	columns
	CreatedAt int64  `parquet:"created_at,timestamp(microsecond)"`
	Payload   []byte `parquet:"payload"`
	// Raw is a JSON object: the bytes, as base64, of each column that is not UTF-8.
	Raw string `parquet:"raw,dict"`
}

// rowGroup is the number of events that lie together, and are held in memory while a file
// is written.
const rowGroup = 10_000

type parquetFile struct{ *parquet.GenericWriter[row] }

// errNoParquet is set in a program that was built without Parquet.
var errNoParquet error

func newParquet(w io.Writer) (encoder, error) {
	return parquetFile{parquet.NewGenericWriter[row](w, parquet.Compression(&parquet.Zstd), parquet.CreatedBy("outlog", "1", ""), parquet.MaxRowsPerRowGroup(rowGroup))}, nil
}

func (p parquetFile) add(records []outbox.Record) error {
	rows := make([]row, len(records))
	for i := range records {
		r := &records[i]
		c, raw := columnsOf(r)
		rows[i] = row{c, r.CreatedAt.UnixMicro(), r.Payload, "{}"}
		if raw != nil {
			b, _ := json.Marshal(raw)
			rows[i].Raw = string(b)
		}
	}
	_, err := p.Write(rows)
	return err
}

func (p parquetFile) close() error { return p.Close() }

func readParquet(f *os.File, fn func(entry) error) (err error) {
	defer func() { // the library panics at a damaged file
		if p := recover(); p != nil {
			err = fmt.Errorf("invalid Parquet file: %v", p)
		}
	}()
	in := parquet.NewGenericReader[entry](f)
	defer func() { err = errors.Join(err, in.Close()) }()
	rows := make([]entry, 1000)
	for {
		n, err := in.Read(rows)
		for _, e := range rows[:n] {
			if err := fn(e); err != nil {
				return err
			}
		}
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
}
