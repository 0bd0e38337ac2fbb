package status

// MirrorLag returns how many messages of its stream a mirror has yet to read. That is known only
// while the running node reaches the stream.
func (d *Document) MirrorLag() (messages int64, isKnown bool) {
	if !d.Relay.Mirror || d.Running == nil || !d.Running.Stream.Exists {
		return 0, false
	}

	stream := d.Running.Stream
	if wasTruncated := d.Relay.StreamSeq > stream.LastSeq; wasTruncated {
		return int64(stream.Messages), true
	}
	return int64(min(stream.LastSeq-d.Relay.StreamSeq, stream.Messages)), true
}
