package retention

import (
	"encoding/json"
	"io"
	"iter"
	"os"
	"time"
	"unicode/utf8"

	"github.com/klauspost/compress/zstd"

	"outlog/outbox"
)

// ndjsonEvent is one line of an NDJSON file. A payload that is valid UTF-8 is stored unchanged in
// payload, and any other in payload_base64.
type line struct {
	columns
	CreatedAt     time.Time `json:"created_at"`
	Payload       *string   `json:"payload,omitempty"`
	PayloadBase64 []byte    `json:"payload_base64,omitempty"`
	// Raw has the bytes of each column that is not UTF-8.
	Raw map[string][]byte `json:"raw,omitempty"`
}

func writeNDJSON(w io.Writer, records iter.Seq[*outbox.Record]) error {
	zip, err := zstd.NewWriter(w, zstd.WithEncoderConcurrency(1))
	if err != nil {
		return err
	}
	lines := json.NewEncoder(zip)
	lines.SetEscapeHTML(false)

	for r := range records {
		l := line{CreatedAt: r.CreatedAt}
		l.columns, l.Raw = columnsOf(r)
		if utf8.Valid(r.Payload) {
			l.Payload = new(string(r.Payload))
		} else {
			l.PayloadBase64 = r.Payload
		}

		if err := lines.Encode(l); err != nil {
			return err
		}
	}
	return zip.Close()
}

func readNDJSON(path string) (entries []entry, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	zip, err := zstd.NewReader(f, zstd.WithDecoderConcurrency(1))
	if err != nil {
		return nil, err
	}
	defer zip.Close()

	decoder := json.NewDecoder(zip)
	for {
		var e entry
		err := decoder.Decode(&e)
		if err == io.EOF {
			return entries, nil
		}
		if err != nil {
			return nil, err
		}
		entries = append(entries, e)
	}
}
