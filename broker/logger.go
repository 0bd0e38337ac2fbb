package broker

import (
	"fmt"
	"log/slog"
	"sync/atomic"
)

// serverLogger writes the server's log to slog. It also keeps the reason for a failed start,
// because Server.Start returns no error, and only calls Fatalf.
type serverLogger struct {
	log *slog.Logger

	// onError is called after each error the server logs, to request a health check.
	onError func()

	firstFatal atomic.Pointer[string]
}

func (l *serverLogger) Noticef(format string, v ...any) { l.log.Debug(fmt.Sprintf(format, v...)) }
func (l *serverLogger) Warnf(format string, v ...any)   { l.log.Warn(fmt.Sprintf(format, v...)) }
func (l *serverLogger) Debugf(string, ...any)           {}
func (l *serverLogger) Tracef(string, ...any)           {}

func (l *serverLogger) Errorf(format string, v ...any) {
	l.log.Error(fmt.Sprintf(format, v...))
	l.onError()
}

func (l *serverLogger) Fatalf(format string, v ...any) {
	text := fmt.Sprintf(format, v...)
	l.firstFatal.CompareAndSwap(nil, &text)
	l.Errorf("%s", text)
}
