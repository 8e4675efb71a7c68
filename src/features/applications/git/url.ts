import { isLoopbackUrl } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';

const SCP_FORM = /^(\w[\w.-]*@)?(\w[\w.-]*|\[[\da-f:]+\]):(?!:|\/\/)[^-]/i;
const EXPECTED = 'expected git@HOST:PATH, ssh://HOST/PATH or https://HOST/PATH';

/** The only protocol that git may use for a repository. Throws invalid_input. No error quotes the URL, which may hold a token. */
export function protocolOf(url: string): 'ssh' | 'https' | 'http' {
  const invalid = (problem: string, hint?: string) =>
    new TaskOrgError('invalid_input', `url: ${problem}`, hint === undefined ? {} : { hint });
  if (/[^!-~]/.test(url)) throw invalid(`${EXPECTED}, without spaces`);
  if (!url.includes('://') && SCP_FORM.test(url) && !/^(file|https?|ssh):/i.test(url)) return 'ssh';
  const { protocol, hostname = '', username, password, search, hash } = URL.parse(url) ?? {};
  if (!/^(ssh|https?):\/\//.test(url) || !/^[\w[]/.test(hostname)) throw invalid(EXPECTED);
  if (search || hash)
    throw invalid(`${EXPECTED}, without ? or #`, "use the clone URL that the repository's page shows");
  if (password || (username && protocol !== 'ssh:'))
    throw invalid('it must not contain a user or a password', 'give them with --username and --token-file');
  if (protocol === 'http:' && !isLoopbackUrl(url))
    throw invalid(
      'over http://, anybody on the network could change what is deployed',
      'use SSH or https://; a server that is a stack of this cluster is also at http://127.0.0.1:PORT',
    );
  return protocol === 'ssh:' ? 'ssh' : protocol === 'https:' ? 'https' : 'http';
}
