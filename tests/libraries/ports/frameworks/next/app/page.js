import { cookies } from 'next/headers';
import { redirect } from 'next/navigation';
import { Suspense } from 'react';

async function save(form) {
  'use server';
  redirect(`/?${new URLSearchParams({ saved: `${form.get('text')}: ${form.get('file').size} bytes` })}`);
}

async function Greeting({ searchParams }) {
  return <p>Hello, {(await cookies()).get('user').value}. {(await searchParams).saved}</p>;
}

export default function Home({ searchParams }) {
  return (
    <main>
      <h1>Edition one</h1>
      <Suspense><Greeting searchParams={searchParams} /></Suspense>
      <form action={save}><input name="text" /> <input name="file" type="file" /> <button>Save</button></form>
      <form action="/logout" method="post"><button>Log out</button></form>
    </main>
  );
}
