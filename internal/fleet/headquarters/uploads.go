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
	maxUploadBytes = 64 << 20
	// maxUploadsPerSite allows one upload for a site, and one for a copy that runs under its name.
	// A further upload evicts the oldest.
	maxUploadsPerSite = 2
	uploadTimeout     = 10 * time.Minute
)

var errIncomplete = errors.New("pieces of a large event are missing; the site sends them again")

// uploadStore holds the payloads that sites are sending in pieces. They are only in memory: after
// a restart a site sends its pieces again. The zero value is empty.
type uploadStore struct {
	mu     sync.Mutex
	bySite map[string][]*upload // Each site's oldest upload comes first.
}

// upload is a large payload that arrives in pieces.
type upload struct {
	sum         []byte // the SHA-256 of the whole payload
	size        int    // the size of the whole payload
	data        []byte // the bytes that have arrived so far
	lastPieceAt time.Time
}

func (u *upload) matches(info fleet.Upload) bool {
	return u.size == info.Size && bytes.Equal(u.sum, info.Sum)
}

// addPiece adds a piece to its payload, and returns how many bytes of the payload have arrived.
// It ignores a piece that would leave a hole, or exceed the payload's size.
func (s *uploadStore) addPiece(site string, info fleet.Upload, piece []byte) (receivedBytes int, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	u := s.find(site, info)
	if u == nil {
		if s.reservedBytes()+info.Size > maxUploadBytes {
			return 0, errBusy
		}
		u = s.start(site, info)
	}

	received := len(u.data)
	pieceStart, pieceEnd := info.Offset, info.Offset+len(piece)
	leavesHole := pieceStart > received
	hasNewBytes := pieceEnd > received
	if hasNewBytes && !leavesHole && pieceEnd <= u.size {
		repeatedBytes := received - pieceStart // A resent piece may start with bytes that have arrived.
		u.data = append(u.data, piece[repeatedBytes:]...)
	}
	u.lastPieceAt = time.Now()
	return len(u.data), nil
}

// start adds an empty upload for a site. If the site already has maxUploadsPerSite uploads, the
// oldest is evicted. The caller must hold mu.
func (s *uploadStore) start(site string, info fleet.Upload) *upload {
	if s.bySite == nil {
		s.bySite = map[string][]*upload{}
	}

	uploads := s.bySite[site]
	if len(uploads) >= maxUploadsPerSite {
		uploads = slices.Delete(uploads, 0, 1)
	}
	u := &upload{sum: info.Sum, size: info.Size}
	s.bySite[site] = append(uploads, u)
	return u
}

// verifiedPayload returns an uploaded payload, or errIncomplete if pieces are missing. A payload
// that does not match its hash is discarded and also yields errIncomplete, so that the site sends
// all pieces again.
func (s *uploadStore) verifiedPayload(site string, info fleet.Upload) ([]byte, error) {
	s.mu.Lock()
	var data []byte
	if u := s.find(site, info); u != nil {
		data = u.data
	}
	s.mu.Unlock()

	if len(data) < info.Size {
		return nil, errIncomplete
	}

	// addPiece only appends, so these bytes can be hashed without the lock.
	if sum := sha256.Sum256(data); !bytes.Equal(sum[:], info.Sum) {
		s.remove(site, info)
		return nil, errIncomplete
	}
	return data, nil
}

func (s *uploadStore) remove(site string, info fleet.Upload) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removeMatching(site, func(u *upload) bool { return u.matches(info) })
}

// expire removes the uploads that have received no piece for uploadTimeout.
func (s *uploadStore) expire(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for site := range s.bySite {
		s.removeMatching(site, func(u *upload) bool { return now.Sub(u.lastPieceAt) > uploadTimeout })
	}
}

// removeMatching removes the site's uploads for which match is true. The caller must hold mu.
func (s *uploadStore) removeMatching(site string, match func(*upload) bool) {
	if rest := slices.DeleteFunc(s.bySite[site], match); len(rest) > 0 {
		s.bySite[site] = rest
	} else {
		delete(s.bySite, site)
	}
}

// find returns the site's upload that matches info, or nil. The caller must hold mu.
func (s *uploadStore) find(site string, info fleet.Upload) *upload {
	for _, u := range s.bySite[site] {
		if u.matches(info) {
			return u
		}
	}
	return nil
}

// reservedBytes returns the total size that all uploads will have. The caller must hold mu.
func (s *uploadStore) reservedBytes() (bytes int) {
	for _, list := range s.bySite {
		for _, u := range list {
			bytes += u.size
		}
	}
	return bytes
}
