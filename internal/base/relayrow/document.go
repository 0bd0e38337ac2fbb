package relayrow

import (
	"context"
	"encoding/json"
)

// Document names a row whose column mark holds JSON. The package that uses it defines the fields.
type Document string

// The documents, each with the file that defines it.
const (
	Replay          Document = replayRow    // relay/replay.go
	Tally           Document = tallyRow     // relay/tally.go
	MirrorCursor    Document = mirrorRow    // mirror/cursor.go
	MirrorBeginning Document = beginningRow // mirror/beginning.go
)

// Create adds the document's row, unless it exists.
func (d Document) Create(ctx context.Context, tx Tx) error { return create(ctx, tx, string(d)) }

// Read returns the document's JSON, which is empty until the first Save.
func (d Document) Read(ctx context.Context, q Querier) (text []byte, exists bool, err error) {
	exists, err = read(ctx, q, string(d), `iif(mark LIKE '{%', mark, '')`, &text)
	return text, exists, err
}

// Save stores a struct as the document.
func (d Document) Save(ctx context.Context, tx Tx, value any) error {
	const query = `INSERT INTO outlog_relay (name, mark) VALUES (?1, ?2) ON CONFLICT (name) DO UPDATE SET mark = ?2`

	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	_, err = tx.ExecContext(ctx, query, string(d), string(text))
	return err
}
