package relayrow

import (
	"errors"
	"time"
)

// SettleTime is the minimum time that an event stays in the log after it is published. The broker
// buffers writes for 1 s, and if it is killed, the kernel buffers them for 30 s. A power cut in
// that time removes the event from the stream, and the relay must publish it again.
const SettleTime = time.Minute

// ErrStreamFull reports a full stream. The relay treats it as an outage, and not as a poison event.
var ErrStreamFull = errors.New("the stream has no space left")
