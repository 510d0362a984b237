// Errors of the HTTP API.

/** A google.rpc.Status. */
export interface Status {
  message?: string;
  details?: { reason?: string; metadata?: Record<string, string> }[];
}

export class ApiError extends Error {
  /** The rule that refused the request. */
  readonly reason?: string;
  /** What to do about it, often a command. */
  readonly help?: string;

  /** `status` is the HTTP status, or 0 if there is none. */
  constructor(
    readonly status: number,
    body: Status,
  ) {
    super(body.message || `The server answered with status ${status}`);
    const detail = body.details?.find((one) => one.reason);
    this.reason = detail?.reason;
    this.help = detail?.metadata?.help;
  }
}

export const asError = (thrown: unknown) => (thrown instanceof Error ? thrown : new Error(String(thrown)));
export const hasStatus = (error: unknown, ...statuses: number[]) =>
  error instanceof ApiError && statuses.includes(error.status);

/** Like `fetch`, but throws an ApiError unless the request succeeds. */
export async function fetchOk(url: string, init: RequestInit): Promise<Response> {
  const response = await fetch(url, init).catch(() => {
    throw new ApiError(0, { message: 'The server does not answer' });
  });
  if (!response.ok) throw new ApiError(response.status, await response.json().catch(() => ({})));
  return response;
}
