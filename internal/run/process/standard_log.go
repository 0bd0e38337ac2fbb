package process

import (
	"bytes"
	"io"
	"log"
)

// strayResponseLine begins the line in which net/http quotes the bytes that a server has sent after
// the end of a response, such as the body of a 204. A transport has no option to turn it off.
const strayResponseLine = `Unsolicited response received on idle HTTP channel starting with "`

// FilterStandardLog keeps the bodies of HTTP responses out of the output of package log, because
// they may hold secrets and personal data. All other lines go where they went before.
//
// It changes the whole process, so only a command may call it, and never the library. A later
// log.SetOutput or slog.SetDefault removes the filter; calling it again is harmless.
func FilterStandardLog() {
	out := log.Writer()
	if _, isFiltered := out.(strayResponseFilter); !isFiltered {
		log.SetOutput(strayResponseFilter{out})
	}
}

// strayResponseFilter drops each strayResponseLine. Package log writes one line in each call.
type strayResponseFilter struct{ out io.Writer }

func (f strayResponseFilter) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(strayResponseLine)) {
		return len(line), nil
	}
	return f.out.Write(line)
}
