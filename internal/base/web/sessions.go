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
	"path/filepath"
	"slices"
	"sync"
	"time"
)

const (
	sessionAge   = 30 * 24 * time.Hour
	maxSessions  = 1000 // a further login ends the oldest
	sessionsFile = "logins.json"
)

// session is the login of one browser.
type session struct {
	// Seal is an HMAC of the cookie under the token that was typed. So the file holds
	// nothing that logs in, and changing a token ends its sessions.
	Seal string    `json:"seal"`
	Name string    `json:"name"`
	Ends time.Time `json:"ends"`
}

// sessions holds the logins that are valid. It is safe for concurrent use.
type sessions struct {
	access Access

	mu   sync.Mutex
	list []session // the oldest first
}

// loadSessions reads the logins of earlier runs. If the file is unreadable, people log in again.
func loadSessions(a Access) *sessions {
	s := &sessions{access: a}
	if a.Dir == "" || a.Token == "" {
		return s
	}
	if text, err := os.ReadFile(filepath.Join(a.Dir, sessionsFile)); err == nil && json.Unmarshal(text, &s.list) != nil {
		s.list = nil
	}
	return s
}

func seal(token, cookie string) string {
	h := hmac.New(sha256.New, []byte("outlog session\x00"+token))
	h.Write([]byte(cookie))
	return hex.EncodeToString(h.Sum(nil))
}

// begin adds a session and returns the value of its cookie.
func (s *sessions) begin(token, name string) (cookie string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	cookie = rand.Text()
	s.list = append(s.list[max(0, len(s.list)+1-maxSessions):], session{seal(token, cookie), name, time.Now().Add(sessionAge)})
	s.save()
	return cookie
}

// resume returns the caller of a cookie, if its session is valid.
func (s *sessions) resume(cookie string) (caller, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i, readOnly := s.find(cookie)
	if i < 0 || time.Now().After(s.list[i].Ends) {
		return caller{}, false
	}
	return caller{name: s.list[i].Name, readOnly: readOnly, session: true}, true
}

// end removes the session of a cookie, if it has one.
func (s *sessions) end(cookie string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i, _ := s.find(cookie); i >= 0 {
		s.list = slices.Delete(s.list, i, i+1)
		s.save()
	}
}

// find returns the index of a cookie's session, or -1.
func (s *sessions) find(cookie string) (i int, readOnly bool) {
	index := func(token string) int {
		want := seal(token, cookie)
		return slices.IndexFunc(s.list, func(x session) bool { return token != "" && x.Seal == want })
	}
	if i = index(s.access.Token); i >= 0 {
		return i, false
	}
	return index(s.access.ReadToken), true
}

// save replaces the file. If that fails, it removes the file: logins keep working on a full
// disk, and a restart cannot bring back one that has ended.
func (s *sessions) save() {
	s.list = slices.DeleteFunc(s.list, func(x session) bool { return time.Now().After(x.Ends) })
	if s.access.Dir == "" {
		return
	}
	path := filepath.Join(s.access.Dir, sessionsFile)
	text, err := json.Marshal(s.list)
	if err == nil {
		err = os.WriteFile(path, text, 0o600) // a file that a crash cuts short holds no login
	}
	if err == nil {
		return
	}
	if removed := os.Remove(path); !errors.Is(removed, fs.ErrNotExist) {
		err = errors.Join(err, removed)
	}
	s.access.Log.Warn("logins could not be saved; a restart will end them", "error", err)
}
