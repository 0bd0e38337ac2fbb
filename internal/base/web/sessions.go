package web

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"slices"
	"sync"
	"time"

	"outlog/internal/base/datadir"
)

const (
	sessionLifetime = 30 * 24 * time.Hour
	maxSessions     = 1000 // Beyond this limit, a login ends the oldest session.
)

// session is the login of one browser.
type session struct {
	// MAC is an HMAC of the cookie, keyed with the token that the user logged in with. So the file
	// holds no usable credentials, and changing a token ends its sessions.
	MAC       string    `json:"seal"`
	Name      string    `json:"name"`
	ExpiresAt time.Time `json:"ends"`
}

// sessionStore holds the console's sessions. It is safe for concurrent use.
type sessionStore struct {
	access Access

	mu   sync.Mutex
	list []session // The oldest comes first.
}

// loadSessions reads the sessions of earlier runs. If the file is unreadable, users log in again.
func loadSessions(access Access) *sessionStore {
	s := &sessionStore{access: access}
	if access.Dir == "" || access.Token == "" {
		return s
	}

	text, err := os.ReadFile(datadir.Logins.In(access.Dir))
	if err != nil {
		return s
	}
	if err := json.Unmarshal(text, &s.list); err != nil {
		s.list = nil
	}
	return s
}

func cookieMAC(token, cookie string) string {
	h := hmac.New(sha256.New, []byte("outlog session\x00"+token))
	h.Write([]byte(cookie))
	return hex.EncodeToString(h.Sum(nil))
}

// create adds a session and returns the value of its cookie.
func (s *sessionStore) create(token, name string) (cookie string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	cookie = rand.Text()
	evicted := max(0, len(s.list)+1-maxSessions)
	s.list = append(s.list[evicted:], session{
		MAC:       cookieMAC(token, cookie),
		Name:      name,
		ExpiresAt: time.Now().Add(sessionLifetime),
	})
	s.save()
	return cookie
}

// lookup returns the caller of a cookie, if its session is valid.
func (s *sessionStore) lookup(cookie string) (caller, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	i, readOnly := s.find(cookie)
	if i < 0 || time.Now().After(s.list[i].ExpiresAt) {
		return caller{}, false
	}
	return caller{name: s.list[i].Name, readOnly: readOnly, hasSession: true}, true
}

// remove removes the session of a cookie, if it has one.
func (s *sessionStore) remove(cookie string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if i, _ := s.find(cookie); i >= 0 {
		s.list = slices.Delete(s.list, i, i+1)
		s.save()
	}
}

// find returns the index of a cookie's session, or -1. readOnly is true if the user logged in with
// ReadToken. The caller must hold mu.
func (s *sessionStore) find(cookie string) (i int, readOnly bool) {
	indexForToken := func(token string) int {
		want := cookieMAC(token, cookie)
		return slices.IndexFunc(s.list, func(x session) bool { return token != "" && x.MAC == want })
	}

	if i = indexForToken(s.access.Token); i >= 0 {
		return i, false
	}
	return indexForToken(s.access.ReadToken), true
}

// save drops the expired sessions, and writes the others to the file. A failure is only logged, so
// that logins keep working on a full disk. The caller must hold mu.
func (s *sessionStore) save() {
	s.list = slices.DeleteFunc(s.list, func(x session) bool { return time.Now().After(x.ExpiresAt) })
	if s.access.Dir == "" {
		return
	}

	path := datadir.Logins.In(s.access.Dir)
	err := writeSessions(path, s.list)
	if err == nil {
		return
	}

	// Remove the outdated file, so that a restart cannot revive a session that has ended.
	if removeErr := os.Remove(path); !errors.Is(removeErr, fs.ErrNotExist) {
		err = errors.Join(err, removeErr)
	}
	s.access.Log.Warn("logins could not be saved; a restart will end them", "error", err)
}

// writeSessions writes the sessions file. The write need not be atomic, because loadSessions
// ignores a truncated file.
func writeSessions(path string, sessions []session) error {
	text, err := json.Marshal(sessions)
	if err != nil {
		return err
	}
	return os.WriteFile(path, text, 0o600)
}
