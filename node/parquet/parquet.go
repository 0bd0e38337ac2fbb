// Package parquet lets a node write and read archives in the Parquet format. Import it for that effect:
//
//	import _ "outlog/node/parquet"
//
// A program needs it if node.Options.ArchiveFormat is "parquet", or if its archive has Parquet files. It is a
// package of its own, so that other programs do not link the Parquet library.
package parquet

import (
	"encoding/json"
	"fmt"
	"io"
	"iter"

	"github.com/parquet-go/parquet-go"

	"outlog/internal/maintenance/retention"
	"outlog/outbox"
)

func init() {
	retention.LinkedParquet.Write = writeParquet
	retention.LinkedParquet.Read = readParquet
}

// row is an event as a row of a Parquet file. The library writes the name of this type into each
// file, as the name of its schema.
type row struct {
	retention.CommonColumns
	CreatedAt int64  `parquet:"created_at,timestamp(microsecond)"`
	Payload   []byte `parquet:"payload"`
	// Raw is a JSON object: the bytes, as base64, of each column that is not UTF-8.
	Raw string `parquet:"raw,dict"`
}

// rowsPerGroup is the size of a Parquet row group. The writer holds one group in memory.
const rowsPerGroup = 10_000

func writeParquet(w io.Writer, records iter.Seq[*outbox.Record]) error {
	out := parquet.NewGenericWriter[row](w,
		parquet.Compression(&parquet.Zstd),
		parquet.CreatedBy("outlog", "1", ""),
		parquet.MaxRowsPerRowGroup(rowsPerGroup),
		// A page's header would repeat two of its values in full, and without compression. Readers
		// use the statistics of the row group and the column index.
		parquet.DataPageStatistics(false),
		parquet.SkipPageBounds("payload"),
	)

	for r := range records {
		columns, raw := retention.ColumnsOf(r)
		rawJSON := []byte("{}")
		if raw != nil {
			rawJSON, _ = json.Marshal(raw)
		}

		event := row{
			CommonColumns: columns,
			CreatedAt:     r.CreatedAt.UnixMicro(),
			Payload:       r.Payload,
			Raw:           string(rawJSON),
		}
		if _, err := out.Write([]row{event}); err != nil {
			return err
		}
	}
	return out.Close()
}

func readParquet(path string) (events []retention.ArchivedEvent, err error) {
	// The library may panic on a damaged file.
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("invalid Parquet file: %v", p)
		}
	}()
	return parquet.ReadFile[retention.ArchivedEvent](path)
}
