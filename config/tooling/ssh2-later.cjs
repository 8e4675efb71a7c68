// docker-modem loads ssh2 at once, for engines behind ssh:// only. In the bundles it is loaded when a client is made.
const load = require;
exports.Client = function Client() {
  return new (load('ssh2').Client)();
};
