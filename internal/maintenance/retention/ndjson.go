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
type ndjsonEvent struct {
	CommonColumns
	CreatedAt     time.Time `json:"created_at"`
	Payload       *string   `json:"payload,omitempty"`
	PayloadBase64 []byte    `json:"payload_base64,omitempty"`
	// Raw has the bytes of each column that is not UTF-8.
	Raw map[string][]byte `json:"raw,omitempty"`
}

func writeNDJSON(w io.Writer, records iter.Seq[*outbox.Record]) error {
	compressor, err := zstd.NewWriter(w, zstd.WithEncoderConcurrency(1))
	if err != nil {
		return err
	}
	encoder := json.NewEncoder(compressor)
	encoder.SetEscapeHTML(false)

	for r := range records {
		line := ndjsonEvent{CreatedAt: r.CreatedAt}
		line.CommonColumns, line.Raw = ColumnsOf(r)
		if utf8.Valid(r.Payload) {
			line.Payload = new(string(r.Payload))
		} else {
			line.PayloadBase64 = r.Payload
		}

		if err := encoder.Encode(line); err != nil {
			return err
		}
	}
	return compressor.Close()
}

func readNDJSON(path string) (events []ArchivedEvent, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	decompressor, err := zstd.NewReader(f, zstd.WithDecoderConcurrency(1))
	if err != nil {
		return nil, err
	}
	defer decompressor.Close()

	decoder := json.NewDecoder(decompressor)
	for {
		var e ArchivedEvent
		err := decoder.Decode(&e)
		if err == io.EOF {
			return events, nil
		}
		if err != nil {
			return nil, err
		}
		events = append(events, e)
	}
}
