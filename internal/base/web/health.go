package web

import (
	"context"
	"net/http"
)

const livenessPath = "/healthz"

// Health adds to mux
//
//   - GET /healthz: 200, or 503 when hung reports that the process makes no progress;
//   - GET /readyz: 200 when check returns no reason, else 503 with the reasons; and the
//     warnings, if there are any.
func Health(mux *http.ServeMux, isHung func() bool, check func(ctx context.Context) (reasons, warnings []string)) {
	mux.HandleFunc("GET "+livenessPath, func(w http.ResponseWriter, _ *http.Request) {
		if isHung() { // without the cause, because this route needs no token
			JSON(w, http.StatusServiceUnavailable, map[string]string{"status": "hung"})
			return
		}
		JSON(w, http.StatusOK, map[string]string{"status": "ok"})
	})
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, r *http.Request) {
		reasons, warnings := check(r.Context())
		status := http.StatusOK
		if len(reasons) > 0 {
			status = http.StatusServiceUnavailable
		}
		JSON(w, status, struct {
			Ready    bool     `json:"ready"`
			Reasons  []string `json:"reasons"`
			Warnings []string `json:"warnings,omitempty"`
		}{len(reasons) == 0, append([]string{}, reasons...), warnings})
	})
}

// Unavailable answers for a service that is alive, but cannot work: GET /healthz with 200, and all else with
// 503. Only a caller who could read the service's status gets the reason.
func Unavailable(access Access, reason string) http.Handler {
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Connection", "close") // the service may answer the next request
		if isLiveness(r) {
			JSON(w, http.StatusOK, map[string]string{"status": "ok"})
			return
		}
		detail := "outlog is waiting; its log says why"
		name, token, _ := credentialsOf(r)
		if _, isAuthenticated := access.authenticate(name, token); isAuthenticated || access.Token == "" {
			detail = "outlog is waiting: " + reason
		}
		w.Header().Set("Retry-After", "5")
		Problem(w, http.StatusServiceUnavailable, "", detail, "")
	})
	if access.Token != "" { // Guard would answer 401 to the tokens of workers and posting programs
		return handler
	}
	return Guard(handler, Access{Addr: access.Addr, PublicHost: access.PublicHost})
}
