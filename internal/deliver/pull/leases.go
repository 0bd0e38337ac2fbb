package pull

import (
	"encoding/json"
	"os"

	"outlog/internal/base/platform"
	"outlog/internal/deliver/targetfile"
)

// book is the file that leases are written to, so that a worker can answer after a restart
// of outlog. It is not synced, because a power cut ends the workers too. A lease that cannot be
// written ends with this process, and its event is handed out again.
type book struct {
	path string
	file *os.File
	size int
	// answered maps the receipts of the latest answered leases to "ack" or "nack", and order
	// lists them, oldest first.
	answered map[string]string
	order    []string
}

// keptAnswers is how many answered receipts a worker can repeat without an error.
const keptAnswers = 4096

// bookSize is the size above which the file is rewritten without the leases that have ended.
const bookSize = 1 << 20

// entry is one line of a book.
type entry = targetfile.Lease

// remember records how a worker ended a lease, and forgets the oldest such record.
func (b *book) remember(e entry) {
	if e.Answer == "" {
		return
	}
	if b.answered == nil {
		b.answered = map[string]string{}
	}
	b.answered[e.Receipt] = e.Answer
	b.order = append(b.order, e.Receipt)
	if len(b.order) > keptAnswers {
		delete(b.answered, b.order[0])
		b.order = b.order[1:]
	}
}

// open returns the leases that no earlier process has ended, by their receipts.
func (b *book) open() (map[string]entry, error) {
	return targetfile.ReadLeases(b.path, b.remember)
}

// write adds an entry. all holds the active leases, with which the file is rewritten once it
// is too long.
func (b *book) write(e entry, all map[string]*lease) {
	if b.file == nil || b.size > bookSize {
		b.rewrite(all)
	}
	b.remember(e)
	if b.file != nil {
		n, _ := b.file.Write(appendLine(nil, e))
		b.size += n
	}
}

func appendLine(text []byte, e entry) []byte {
	line, err := json.Marshal(e)
	if err != nil {
		return text
	}
	return append(append(text, line...), '\n')
}

// rewrite replaces the file. It is closed meanwhile, because Windows cannot rename an open file.
func (b *book) rewrite(all map[string]*lease) {
	b.close()
	var text []byte
	for _, receipt := range b.order {
		text = appendLine(text, entry{Receipt: receipt, Answer: b.answered[receipt]})
	}
	for _, l := range all {
		text = appendLine(text, l.entry())
	}
	err := platform.ReplaceFile(b.path, text)
	b.file, _ = os.OpenFile(b.path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600) // if it fails, the next write tries again
	b.size = len(text)
	if err != nil { // the old file continues, after a line that a kill may have cut off
		_, _ = b.file.Write(append([]byte("\n"), text...))
	}
}

func (b *book) close() {
	if b.file != nil {
		_ = b.file.Close()
		b.file = nil
	}
}
