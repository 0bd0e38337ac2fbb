package cli

const LogTraceTrouble = logTraceTrouble
