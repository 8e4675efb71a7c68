import type { Repository } from '../model.ts';
import { protocolOf } from '../url.ts';

// Git exits with 128 whatever has kept it from a server, so the cause is only in the text of git, curl or ssh.

/** A folder's or a file's page at GitHub, GitLab, Gitea or Bitbucket. The group is the repository's address. */
const WEB_PAGE = /^(https?:\/\/[\w.:-]+(?:\/[\w.~-]+){2,}?)(?:\/-)?\/(?:tree|blob|src)\/./;

/** The first match counts. */
const CAUSES = [
  ['unreachable', /timed out|Could not resolve|Failed to connect|Connection (refused|reset|closed)|connect to host/i],
  ['host-key', /Host key verification failed/],
  ['deploy-key', /Permission denied|Public key authentication failed/],
  ['certificate-name', /does not match target host|no alternative certificate subject name/],
  ['certificate', /certificate/i],
  ['no-tls', /handshake|wrong version number/],
  ['server-error', /returned error: (5\d\d|429)/],
  ['login', /Authentication failed|could not read Username|returned error: 40[13]/],
  ['no-repository', /not found|not be found|not appear to be a git|is this a git repository|from redirection/i],
] as const;

/** `message` has the error output of a failed poll or fetch. */
export function causeOf(message: string): (typeof CAUSES)[number][0] | undefined {
  // Git quotes the URL, whose words say nothing about the cause.
  const output = message.replace(/'[^' ]*\/[^' ]*'|https?:\/\/\S+/g, '');
  return CAUSES.find(([, pattern]) => pattern.test(output))?.[0];
}

/** The step that corrects a failed poll or fetch. */
export function adviceFor({ name, url, ca }: Repository, message: string): string {
  const cause = causeOf(message);
  const set = `task-org git set ${name}`;
  const cloneUrl = WEB_PAGE.exec(url)?.[1];
  // Servers ask for a login at an address that has no repository, so as not to reveal the private ones.
  if (cloneUrl !== undefined && (cause === 'login' || cause === 'no-repository' || cause === undefined))
    return `this looks like the address of a web page; give the clone URL, and the stacks' folders as a pattern: ${set} --url ${cloneUrl}.git --path PATTERN`;
  switch (cause) {
    case 'unreachable':
      return "check that the server is up, and that this machine reaches the URL's host and port";
    case 'host-key':
      return `the server no longer has its earlier host key; if that is intended: ${set} --forget-host-key`;
    case 'deploy-key':
      return `give the server the deploy key (task-org git key ${name}), or use a key that it accepts, such as RSA for Azure DevOps: ${set} --ssh-key-file FILE`;
    case 'certificate-name':
      return `the server's certificate is for another name; use that name: ${set} --url URL`;
    case 'certificate':
      return `the server's certificate is not from ${ca === undefined ? 'a CA that this machine trusts' : 'the CA that you gave'}, or has expired; if it is still valid, give its CA's certificate (its own, if it is self-signed): ${set} --ca-file FILE`;
    case 'no-tls':
      return `check that the server speaks HTTPS at this port, or correct the URL: ${set} --url URL`;
    case 'login':
      return `check the URL, and give a token that may read the repository: ${set} --token-file FILE [--username NAME]`;
    case 'no-repository':
      return `the server has no repository there that this ${protocolOf(url) === 'ssh' ? 'key' : 'login'} may read; give its clone URL: ${set} --url URL`;
    default:
      return "check the URL and the server's log";
  }
}
