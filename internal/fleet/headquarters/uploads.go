package headquarters

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"slices"
	"sync"
	"time"

	"outlog/internal/fleet"
)

const (
	// maxUploadBytes limits the total size of all unfinished payloads.
	uploadRoom = 64 << 20
	// maxUploadsPerSite allows one upload for a site, and one for a copy that runs under its name.
	// A further upload evicts the oldest.
	uploadsPerSite = 2
	uploadsKept    = 10 * time.Minute
)

var errIncomplete = errors.New("pieces of a large event are missing; the site sends them again")

// uploads holds the payloads that sites are sending in pieces. They are only in memory: after
// a restart a site sends its pieces again. The zero value is empty.
type uploads struct {
	mu     sync.Mutex
	bySite map[string][]*upload // Each site's oldest upload comes first.
}

type upload struct {
	sum     []byte
	size    int
	data    []byte
	touched time.Time
}

func (u *upload) is(d fleet.Upload) bool { return u.size == d.Size && bytes.Equal(u.sum, d.Sum) }

// addPiece adds a piece to its payload, and returns how many bytes of the payload have arrived.
// It ignores a piece that would leave a hole, or exceed the payload's size.
func (s *uploads) add(site string, d fleet.Upload, piece []byte) (have int, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	u := s.find(site, d)
	if u == nil {
		if s.reserved()+d.Size > uploadRoom {
			return 0, errBusy
		}
		u = s.start(site, d)
	}

	// A piece that is sent again may overlap the bytes that have already arrived.
	overlap := len(u.data) - d.Offset
	extendsPayload := overlap >= 0 && overlap < len(piece)
	fitsPayload := len(piece) <= u.size-d.Offset
	if extendsPayload && fitsPayload {
		u.data = append(u.data, piece[overlap:]...)
	}
	u.touched = time.Now()
	return len(u.data), nil
}

// start adds an empty upload, and evicts the site's oldest if it has too many. The caller must
// hold mu.
func (s *uploads) start(site string, d fleet.Upload) *upload {
	if s.bySite == nil {
		s.bySite = map[string][]*upload{}
	}

	others := s.bySite[site]
	if len(others) >= uploadsPerSite {
		others = others[1:]
	}
	u := &upload{sum: d.Sum, size: d.Size}
	s.bySite[site] = append(slices.Clone(others), u)
	return u
}

// completePayload returns an uploaded payload, or errIncomplete if pieces are missing. It
// discards a payload that does not match its hash.
func (s *uploads) whole(site string, d fleet.Upload) ([]byte, error) {
	s.mu.Lock()
	var data []byte
	if u := s.find(site, d); u != nil {
		data = u.data
	}
	s.mu.Unlock()

	if len(data) < d.Size {
		return nil, errIncomplete
	}
	if sum := sha256.Sum256(data); !bytes.Equal(sum[:], d.Sum) {
		s.remove(site, d)
		return nil, errIncomplete
	}
	return data, nil
}

func (s *uploads) remove(site string, d fleet.Upload) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.drop(site, func(u *upload) bool { return u.is(d) })
}

// expire removes the uploads that have received no piece for uploadTimeout.
func (s *uploads) expire(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for site := range s.bySite {
		s.drop(site, func(u *upload) bool { return now.Sub(u.touched) > uploadsKept })
	}
}

// removeMatching removes the site's uploads for which match is true. The caller must hold mu.
func (s *uploads) drop(site string, match func(*upload) bool) {
	if rest := slices.DeleteFunc(s.bySite[site], match); len(rest) > 0 {
		s.bySite[site] = rest
	} else {
		delete(s.bySite, site)
	}
}

func (s *uploads) find(site string, d fleet.Upload) *upload {
	for _, u := range s.bySite[site] {
		if u.is(d) {
			return u
		}
	}
	return nil
}

// reservedBytes returns the total size that all uploads will have. The caller must hold mu.
func (s *uploads) reserved() (bytes int) {
	for _, list := range s.bySite {
		for _, u := range list {
			bytes += u.size
		}
	}
	return bytes
}
