package replica

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/url"
	"path"
	"regexp"
	"runtime"
	"strings"

	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
)

// Address says where a replica is: in a bucket, or in a folder.
type Address struct {
	Bucket string // "" for a folder
	Path   string
	Query  url.Values // Litestream's options for a bucket, which may include a key
}

// IsAddress reports whether a command's argument means a replica, and not a path.
func IsAddress(text string) bool { return strings.Contains(text, "://") }

// ParseAddress reads an address. Its errors never quote the text, which may hold a secret.
func ParseAddress(text string) (Address, error) {
	errInvalid := errors.New("the replica's address must be like s3://bucket/shop or file:///mnt/disk/shop")
	if runtime.GOOS == "windows" {
		return Address{}, errors.New("the replica is not available on Windows; use backups")
	}

	u, err := url.Parse(text)
	if err != nil {
		return Address{}, errInvalid
	}
	if u.User != nil {
		return Address{}, errors.New("remove the credentials from the replica's address, " +
			"and set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
	}
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return Address{}, errInvalid
	}

	address := Address{Bucket: u.Host, Path: path.Clean("/" + u.Path), Query: query}
	isBucket := u.Scheme == "s3" && u.Host != ""
	isFolder := u.Scheme == "file" && u.Host == "" && address.Path != "/"
	if (!isBucket && !isFolder) || u.Fragment != "" {
		return Address{}, errInvalid
	}
	return address, nil
}

// String returns the address without its query, so it may be printed. Two addresses with one text are one replica.
func (a Address) String() string {
	if a.Bucket == "" {
		return "file://" + a.Path
	}
	return "s3://" + a.Bucket + a.Path
}

// StateName returns the name of this replica's folder in StateFolder.
func (a Address) StateName() string {
	sum := sha256.Sum256([]byte(a.String()))
	return fmt.Sprintf("%x", sum[:4])
}

// StateFolder returns the folder in which a log keeps its claims and its local copies, for each address.
func StateFolder(database string) string { return datadir.Replica.Of(platform.RealPath(database)) }

// These parts of a URL may hold credentials.
var (
	urlLogin = regexp.MustCompile(`://[^\s/"]*@`)
	urlQuery = regexp.MustCompile(`(://[^\s"?]*)\?[^\s"]*`)
)

// HideCredentials removes the logins and the queries from all URLs in a text.
func HideCredentials(text string) string {
	return urlQuery.ReplaceAllString(urlLogin.ReplaceAllString(text, "://"), "$1")
}
