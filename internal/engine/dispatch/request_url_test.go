package dispatch

import (
	"errors"
	"fmt"
	"io"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHandlersErrorKeepsOnlyTheHostOfARequest(t *testing.T) {
	failed := func(op, address string) error { return &url.Error{Op: op, URL: address, Err: io.EOF} }
	post := failed("Post", `https://ada:key@api.example:8443/bot"key"/send?key=1#key`)

	for name, tc := range map[string]struct {
		err  error
		want string
	}{
		"wrapped":        {fmt.Errorf("send: %w", post), `send: Post "https://api.example:8443": EOF`},
		"as text":        {fmt.Errorf("send: %v", post), `send: Post "https://api.example:8443": EOF`},
		"two":            {errors.Join(post, failed("Get", "http://b?key")), "Post \"https://api.example:8443\": EOF\nGet \"http://b\": EOF"},
		"another method": {failed("Propfind", "https://dav.example/key"), `Propfind "https://dav.example": EOF`},
		"invalid URL":    {failed("parse", "https://api.example/%key"), `parse "https://api.example": EOF`},
		"no scheme": {errors.New(`Post "api.example/key": unsupported protocol scheme ""`),
			`Post "api.example": unsupported protocol scheme ""`},
		"the handler's own URL":  {errors.New("https://cdn.example/7.png is no image"), "https://cdn.example/7.png is no image"},
		"the handler's own text": {errors.New(`Get "users/7": not found`), `Get "users/7": not found`},
	} {
		t.Run(name, func(t *testing.T) {
			result, _ := ResultOfError(tc.err, "")
			require.Equal(t, tc.want, result.Status)
		})
	}
}
