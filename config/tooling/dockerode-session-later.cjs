// dockerode loads gRPC (14 MB) for BuildKit sessions. In the bundle, it is loaded when a session is opened.
module.exports = (...args) => require('dockerode/lib/session.js')(...args);
