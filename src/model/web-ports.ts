/** Container ports of well-known services that do not speak HTTP. */
const NOT_HTTP = [
  21, 22, 23, 25, 53, 110, 139, 143, 389, 445, 465, 587, 636, 853, 993, 995, 1433, 1883, 2222, 3306, 5432, 5672, 6379,
  6881, 8883, 11_211, 25_565, 27_017, 51_413,
];
const HTTPS = [443, 8443, 9443];

/** The scheme that a browser would most likely need for this TCP port of a container. Undefined if it is not for browsers. */
export const schemeAt = (port: number): 'http' | 'https' | undefined =>
  NOT_HTTP.includes(port) ? undefined : HTTPS.includes(port) ? 'https' : 'http';
