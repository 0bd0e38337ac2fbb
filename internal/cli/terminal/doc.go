// Package terminal prints the tables, colours and progress bars of the commands.
package terminal
